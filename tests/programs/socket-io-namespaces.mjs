// Socket.IO with a namespace for each tenant. The Redis adapter subscribes to one pattern and three channels for each.
// Set NAMESPACES in the environment to try another number.

import { once } from 'node:events'
import { createServer } from 'node:http'
import { createAdapter } from '@socket.io/redis-adapter'
import { createClient } from 'redis'
import { Server } from 'socket.io'
import { io } from 'socket.io-client'
import { equal, main, recordError, url, waitUntil } from './driver.mjs'

const count = Number(process.env.NAMESPACES ?? 20_000)
const connect = () => createClient({ url }).on('error', recordError).setMaxListeners(0).connect()

async function serve(names) {
  const [http, publisher, subscriber] = [createServer(), await connect(), await connect()]
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) })
  for (const [n, name] of names.entries()) {
    server.of(name)
    if (n % 500 === 0) await subscriber.ping() // node-redis gives up on commands that wait long in its own queue.
  }
  await subscriber.ping()
  await once(http.listen(0, '127.0.0.1'), 'listening')
  return { server, publisher, address: `http://127.0.0.1:${http.address().port}` }
}

const names = Array.from({ length: count }, (_, n) => `/tenant-${n}`)
const used = [names[0], names[1], names[count / 2], names.at(-1)]
const [near, far] = [await serve(used), await serve(names)]
equal(await far.publisher.pubSubNumPat(), count + 1)

const received = []
for (const name of used) {
  const client = io(far.address + name, { transports: ['websocket'] })
  await once(client.on('news', (text) => received.push([name, text])), 'connect')
}

async function broadcast(text) {
  for (const name of used) near.server.of(name).emit('news', text)
  await waitUntil(() => received.length >= used.length)
  equal(received.splice(0), used.map((name) => [name, text]))
}

await main(broadcast)
