// node-redis with its client-side cache: https://github.com/redis/node-redis

import { createClient } from 'redis'
import { equal, Expiry, main, recordError, runConcurrently, url, waitUntil } from './driver.mjs'

const connect = (options) => createClient({ url, RESP: 3, ...options }).on('error', recordError).connect()
const cached = await connect({ clientSideCache: { ttl: 0, maxEntries: 0 } })
const writer = await connect()
const hits = () => cached.clientSideCache.stats().hitCount

/** Entries never time out, so one missed invalidation fails the program. */
async function otherWriter(name) {
  await runConcurrently(5, async (_, index) => {
    const key = `${name}:${index}`
    for (let count = 1; count <= 10; count += 1) {
      await Promise.all([writer.incr(key), cached.get(key)])
      if (count % 3 === 0) await waitUntil(async () => (await cached.get(key)) === String(count))
    }
    await cached.ping()
    equal(await cached.get(key), '10')
    await writer.del(key)
  })
}

async function ownWrites(name) {
  for (let count = 1; count <= 20; count += 1) {
    await cached.hIncrBy(name, 'count', 1)
    equal(await cached.hGet(name, 'count'), String(count))
    const before = hits()
    equal(await cached.hGet(name, 'count'), String(count))
    equal(hits(), before + 1)
  }
  await cached.del(name)
}

async function expiry(name) {
  const expiry = new Expiry(50)
  await writer.pSetEx(name, 50, 'value')
  while (await expiry.isPending(await cached.get(name), 'value', null));
}

await main(otherWriter, ownWrites, expiry)
