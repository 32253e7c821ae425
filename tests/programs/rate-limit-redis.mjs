// rate-limit-redis with express-rate-limit: https://github.com/express-rate-limit/rate-limit-redis

import express from 'express'
import { rateLimit } from 'express-rate-limit'
import { RedisStore } from 'rate-limit-redis'
import { createClient } from 'redis'
import { equal, Expiry, main, recordError, url } from './driver.mjs'

const client = await createClient({ url }).connect()
const limit = (prefix, limit, windowMs) =>
  rateLimit({
    windowMs,
    limit,
    standardHeaders: true,
    keyGenerator: (request) => request.params.user,
    store: new RedisStore({ prefix, sendCommand: (...words) => client.sendCommand(words) }),
  })
const app = express()
app.get('/slow/:user', limit('slow:', 5, 60_000), (request, response) => response.json('slow'))
app.get('/fast/:user', limit('fast:', 3, 500), (request, response) => response.json('fast'))
app.use((error, request, response, next) => {
  recordError(error)
  response.status(500).json(error.message)
})
const server = app.listen(0, '127.0.0.1')
await new Promise((ready) => server.once('listening', ready))

const get = (path) => fetch(`http://127.0.0.1:${server.address().port}${path}`)
const status = async (path) => (await get(path)).status

async function limits(name) {
  for (let user = 0; user < 10; user++) {
    for (let left = 4; left >= 0; left--) {
      const response = await get(`/slow/${name}${user}`)
      equal([response.status, response.headers.get('ratelimit-remaining')], [200, String(left)])
    }
    equal([await status(`/slow/${name}${user}`), await status(`/fast/${name}${user}`)], [429, 200])
  }
}

async function expiry(name) {
  const expiry = new Expiry(500)
  for (let times = 0; times < 3; times++) equal(await status(`/fast/${name}`), 200)
  while (await expiry.isPending(await status(`/fast/${name}`), 429, 200));
}

await main(limits, expiry)
