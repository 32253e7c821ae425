// connect-redis with express-session: https://github.com/tj/connect-redis

import { RedisStore } from 'connect-redis'
import express from 'express'
import session from 'express-session'
import { createClient } from 'redis'
import { equal, Expiry, main, recordError, url } from './driver.mjs'

const client = await createClient({ url }).connect()
const store = new RedisStore({ client, prefix: 'app:' })
const app = express()
app.use(session({ store, secret: 'keyboard cat', resave: false, saveUninitialized: false }))
app.get('/visit', ({ session }, response) => {
  session.visits = (session.visits ?? 0) + 1
  response.json({ visits: session.visits, user: session.user })
})
app.get('/whoami', ({ session }, response) => response.json({ user: session.user }))
app.get('/login/:user', (request, response, next) =>
  request.session.regenerate((error) => {
    if (error) return next(error)
    request.session.user = request.params.user
    request.session.cookie.maxAge = Number(request.query.ms ?? 60_000)
    response.json('welcome')
  }),
)
app.get('/logout', ({ session }, response, next) =>
  session.destroy((error) => (error ? next(error) : response.json('goodbye'))),
)
// A failure to save the session is reported after the response.
app.use((error, request, response, next) => {
  recordError(error)
  if (!response.headersSent) response.status(500).json(error.message)
})
const server = app.listen(0, '127.0.0.1')
await new Promise((ready) => server.once('listening', ready))

class Browser {
  async get(path) {
    const response = await fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers: { cookie: this.cookie ?? '' } })
    this.cookie = response.headers.getSetCookie()[0]?.split(';')[0] ?? this.cookie
    return response.json()
  }
}

async function visitors(name) {
  const browsers = Array.from({ length: 10 }, () => new Browser())
  for (const [number, browser] of browsers.entries()) {
    equal(await browser.get('/visit'), { visits: 1 })
    equal(await browser.get(`/login/${name}${number}`), 'welcome')
  }
  for (const [number, browser] of browsers.entries()) {
    for (let visits = 1; visits < 5; visits++)
      equal(await browser.get('/visit'), { visits, user: `${name}${number}` })
    equal(await browser.get('/whoami'), { user: `${name}${number}` })
  }
  const length = await new Promise((resolve, reject) =>
    store.length((error, length) => (error ? reject(error) : resolve(length))),
  )
  equal(length >= 10, true)
  for (const browser of browsers) {
    equal(await browser.get('/logout'), 'goodbye')
    equal(await browser.get('/whoami'), {})
  }
}

async function expiry(name) {
  const browser = new Browser()
  const expiry = new Expiry(1000)
  equal(await browser.get(`/login/${name}?ms=1000`), 'welcome')
  const id = decodeURIComponent(browser.cookie).match(/s:([^.]*)/)[1]
  while (await expiry.isPending(await client.exists(`app:${id}`), 1, 0));
  equal(await browser.get('/whoami'), {})
}

await main(visitors, expiry)
