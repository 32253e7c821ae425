// unstorage with its driver for Redis: https://unstorage.unjs.io

import { createStorage, prefixStorage } from 'unstorage'
import redisDriver from 'unstorage/drivers/redis'
import { equal, Expiry, host, main, socketTimeoutMs, port } from './driver.mjs'

const storage = createStorage({ driver: redisDriver({ base: 'unstorage', host, port, commandTimeout: socketTimeoutMs }) })

async function values(name) {
  for (const value of ['text', 7, { a: [1, 2] }]) {
    await storage.setItem(name, value)
    equal(await storage.getItem(name), value)
  }
  equal(await storage.hasItem(name), true)
  await storage.removeItem(name)
  equal([await storage.hasItem(name), await storage.getItem(name)], [false, null])
  await storage.setItemRaw(name, new Uint8Array([0, 255, 10]))
  equal([...(await storage.getItemRaw(name))], [0, 255, 10])
}

async function many(name) {
  const mine = prefixStorage(storage, name)
  const items = Array.from({ length: 50 }, (_, number) => ({ key: `key${number}`, value: number }))
  await storage.setItems(items.map(({ key, value }) => ({ key: `${name}:${key}`, value })))
  equal((await mine.getKeys()).sort(), items.map(({ key }) => key).sort())
  equal((await storage.getItems(items.map(({ key }) => `${name}:${key}`))).map(({ value }) => value), [...items.keys()])
  await storage.clear()
  equal(await mine.getKeys(), [])
}

async function expiry(name) {
  const expiry = new Expiry(1000)
  await storage.setItem(name, 'value', { ttl: 1 })
  while (await expiry.isPending(await storage.getItem(name), 'value', null));
}

await main(values, many, expiry)
