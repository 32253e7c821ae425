// redlock, with ioredis: https://github.com/mike-marcacci/node-redlock

import Redis from 'ioredis'
import Redlock from 'redlock'
import { equal, Expiry, host, main, socketTimeoutMs, port, recordError, runConcurrently } from './driver.mjs'

const client = new Redis({ host, port, commandTimeout: socketTimeoutMs })
const patient = new Redlock([client], { retryCount: -1, retryDelay: 5, retryJitter: 5 })
const hasty = new Redlock([client], { retryCount: 0 })
for (const redlock of [patient, hasty]) redlock.on('clientError', recordError) // It treats an error as a lost vote.

const isTaken = async (name) => {
  try {
    await (await hasty.lock(name, 1000)).unlock()
    return false
  } catch (error) {
    if (error.name !== 'LockError') throw error
    return true
  }
}

/** The lock protects a read-modify-write counter. */
async function exclusion(name) {
  await runConcurrently(5, async () => {
    for (let times = 0; times < 5; times++) {
      const lock = await patient.lock(`${name}:lock`, 10_000)
      await client.set(name, Number(await client.get(name)) + 1)
      await lock.unlock()
    }
  })
  equal(await client.get(name), '25')
}

async function ownership(name) {
  let lock = await hasty.lock([name, `${name}:other`], 60_000)
  equal([await isTaken(name), await isTaken(`${name}:other`)], [true, true])
  lock = await lock.extend(120_000)
  equal((await client.pttl(name)) > 90_000, true)
  await lock.unlock()
  equal([await isTaken(name), await isTaken(`${name}:other`)], [false, false])
}

async function expiry(name) {
  const expiry = new Expiry(500)
  await hasty.lock(name, 500)
  while (await expiry.isPending(await isTaken(name), true, false));
}

await main(exclusion, ownership, expiry)
