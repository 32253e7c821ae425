// The Redis adapters of Socket.IO, with node-redis: https://socket.io/docs/v4/redis-adapter/
//
// Each adapter connects two servers, and each server has one client. The connections last for the whole run, so a
// message that is lost or repeated during a failover is noticed.

import { once } from 'node:events'
import { createServer } from 'node:http'
import { createAdapter, createShardedAdapter } from '@socket.io/redis-adapter'
import { createClient } from 'redis'
import { Server } from 'socket.io'
import { io } from 'socket.io-client'
import { equal, main, socketTimeoutMs, recordError, url, waitUntil } from './driver.mjs'

const numbers = Array.from({ length: 50 }, (_, n) => n)

async function serve(adapter) {
  const connect = () => createClient({ url }).on('error', recordError).connect()
  const http = createServer()
  const server = new Server(http, { adapter: adapter(await connect(), await connect()) })
  await once(http.listen(0, '127.0.0.1'), 'listening')
  const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ['websocket'] })
  const received = []
  client.on('number', (n) => received.push(n)).on('question', (answer) => answer(client.id))
  await once(client, 'connect')
  return { server, client, received }
}

async function exchange([near, far], room) {
  // The adapter learns the number of servers from PUBSUB NUMSUB.
  await waitUntil(async () => (await near.server.sockets.adapter.serverCount()) === 2)
  for (const n of numbers) near.server.emit('number', n)
  await waitUntil(() => far.received.length >= numbers.length && near.received.length >= numbers.length)
  equal([near.received.splice(0), far.received.splice(0)], [numbers, numbers])

  const ids = [near.client.id, far.client.id].sort()
  equal((await near.server.timeout(socketTimeoutMs).emitWithAck('question')).sort(), ids)

  near.server.in(far.client.id).socketsJoin(room)
  await waitUntil(() => far.server.sockets.adapter.rooms.has(room))
  equal((await near.server.in(room).fetchSockets()).map(({ id }) => id), [far.client.id])
  near.server.socketsLeave(room)
}

const classicPair = [await serve(createAdapter), await serve(createAdapter)]
const shardedPair = [await serve(createShardedAdapter), await serve(createShardedAdapter)]
const classic = (name) => exchange(classicPair, name)
const sharded = (name) => exchange(shardedPair, name)

await main(classic, sharded)
