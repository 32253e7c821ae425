// Keyv with @keyv/redis: https://keyv.org

import KeyvRedis from '@keyv/redis'
import Keyv from 'keyv'
import { equal, Expiry, main, url } from './driver.mjs'

const make = (namespace) => {
  const store = new KeyvRedis(url, { throwOnErrors: true })
  return new Keyv({ store, namespace, useKeyPrefix: false, throwOnErrors: true }).on('error', () => {})
}
const keyv = make('main')

async function values(name) {
  for (const value of ['text', 7, { a: [1, 2] }, null]) {
    equal(await keyv.set(name, value, 60_000), true)
    equal(await keyv.get(name), value)
  }
  equal([await keyv.has(name), await keyv.delete(name), await keyv.delete(name)], [true, true, false])
  equal([await keyv.get(name), await keyv.has(name)], [undefined, false])
}

async function many(name) {
  const entries = Array.from({ length: 50 }, (_, number) => ({ key: `${name}:${number}`, value: number, ttl: 60_000 }))
  const keys = entries.map(({ key }) => key)
  await keyv.setMany(entries)
  equal(await keyv.getMany(keys), entries.map(({ value }) => value))
  equal(await keyv.hasMany([keys[0], 'none']), [true, false])
  equal(await keyv.delete(keys.slice(1)), true)
  equal(await keyv.getMany(keys), entries.map(({ value }) => (value ? undefined : value)))
}

async function namespaces(name) {
  const [one, other] = [make(name), make(`${name}-other`)]
  for (let number = 0; number < 20; number++) await one.set(`key${number}`, number)
  await other.set('key', 'value')
  const found = []
  for await (const [key, value] of one.iterator()) found.push([key, value])
  equal(found.length, 20)
  await one.clear()
  equal([await one.get('key1'), await other.get('key')], [undefined, 'value'])
  await one.disconnect()
  await other.disconnect()
}

async function expiry(name) {
  const expiry = new Expiry(500)
  await keyv.set(name, 'value', 500)
  while (await expiry.isPending(await keyv.get(name), 'value', undefined));
}

await main(values, many, namespaces, expiry)
