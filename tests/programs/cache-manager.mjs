// cache-manager over Keyv's store for Redis: https://github.com/jaredwray/cacheable/tree/main/packages/cache-manager

import KeyvRedis from '@keyv/redis'
import { createCache } from 'cache-manager'
import Keyv from 'keyv'
import { equal, Expiry, main, recordError, url } from './driver.mjs'

const keyv = new Keyv({ store: new KeyvRedis(url, { throwOnErrors: true }), throwOnErrors: true })
const cache = createCache({ stores: [keyv], ttl: 60_000 })
keyv.on('error', recordError) // `get` and `wrap` treat an error as a cache miss.

async function values(name) {
  equal(await cache.set(name, { a: [1, 2] }), { a: [1, 2] })
  equal(await cache.get(name), { a: [1, 2] })
  equal((await cache.ttl(name)) > Date.now() + 30_000, true)
  equal(await cache.del(name), true)
  equal(await cache.get(name), undefined)
}

async function many(name) {
  const list = Array.from({ length: 50 }, (_, number) => ({ key: `${name}:${number}`, value: number }))
  const keys = list.map(({ key }) => key)
  await cache.mset(list)
  equal(await cache.mget(keys), list.map(({ value }) => value))
  equal(await cache.mdel(keys), true)
  equal(await cache.mget(keys), list.map(() => undefined))
}

async function functions(name) {
  let calls = 0
  const load = (number) => cache.wrap(`${name}:${number}`, async () => ({ number, calls: ++calls }))
  for (let number = 0; number < 20; number++) {
    equal(await load(number), { number, calls: number + 1 })
    equal(await load(number), { number, calls: number + 1 })
  }
  equal(await Promise.all([load('a'), load('a'), load('a')]), Array(3).fill({ number: 'a', calls: 21 }))
}

async function expiry(name) {
  const expiry = new Expiry(500)
  await cache.set(name, 'value', 500)
  while (await expiry.isPending(await cache.get(name), 'value', undefined));
}

async function clear(name) {
  await cache.set(name, 'value')
  equal(await cache.clear(), true)
  equal(await cache.get(name), undefined)
}

await main(values, many, functions, expiry, clear)
