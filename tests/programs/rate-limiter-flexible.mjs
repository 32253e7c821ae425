// rate-limiter-flexible, with ioredis: https://github.com/animir/node-rate-limiter-flexible

import Redis from 'ioredis'
import { RateLimiterRedis, RateLimiterRes } from 'rate-limiter-flexible'
import { equal, Expiry, host, main, socketTimeoutMs, port, runConcurrently } from './driver.mjs'

const storeClient = new Redis({ host, port, commandTimeout: socketTimeoutMs, enableOfflineQueue: false })
const perMinute = new RateLimiterRedis({ storeClient, keyPrefix: 'minute', points: 10, duration: 60, blockDuration: 60 })
const perSecond = new RateLimiterRedis({ storeClient, keyPrefix: 'second', points: 3, duration: 1 })

const isAllowed = async (limiter, name) => {
  try {
    await limiter.consume(name)
    return true
  } catch (refusal) {
    if (!(refusal instanceof RateLimiterRes)) throw refusal
    return false
  }
}

async function limits(name) {
  for (let left = 9; left >= 5; left--) equal((await perMinute.consume(name)).remainingPoints, left)
  await runConcurrently(5, async () => equal(await isAllowed(perMinute, name), true))
  equal([await isAllowed(perMinute, name), await isAllowed(perMinute, `${name}:other`)], [false, true])
  equal((await perMinute.get(name)).consumedPoints, 11)
  equal(await perMinute.delete(name), true)
  equal([await perMinute.get(name), await isAllowed(perMinute, name)], [null, true])
}

async function points(name) {
  equal((await perMinute.penalty(name, 4)).consumedPoints, 4)
  equal((await perMinute.reward(name, 2)).consumedPoints, 2)
  await perMinute.block(name, 60)
  equal(await isAllowed(perMinute, name), false)
}

async function expiry(name) {
  const expiry = new Expiry(1000)
  for (let times = 0; times < 3; times++) equal(await isAllowed(perSecond, name), true)
  while (await expiry.isPending(await isAllowed(perSecond, name), false, true));
}

await new Promise((ready) => storeClient.once('ready', ready))
await main(limits, points, expiry)
