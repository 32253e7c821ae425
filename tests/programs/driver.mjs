// Shared code for the JavaScript drivers. It mirrors driver.py.
//
//     node tests/programs/keyv.mjs 127.0.0.1:6379 10

import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual, inspect } from 'node:util'

const [address, seconds, ...chosen] = process.argv.slice(2)
export const [host, port] = [address.slice(0, address.lastIndexOf(':')), Number(address.split(':').at(-1))]
export const url = `redis://${host}:${port}`

/** An election can delay replies by several seconds. */
export const socketTimeoutMs = 15_000
/** How long to wait for a job or a message. */
export const resultMs = 60_000
const pollMs = 10
/** How early a key may expire, because servers read the clock once for many commands and count milliseconds. */
export const earlyMs = 50

let operations = 0
/** Errors that a library emitted as events instead of throwing. */
const recordedErrors = []
export const recordError = (error) => recordedErrors.push(error)

/** Check a result and count it as one operation. */
export function equal(got, wanted) {
  operations += 1
  if (!isDeepStrictEqual(got, wanted)) throw new Error(`${inspect(got)} instead of ${inspect(wanted)}`)
}

/** Checks that a value expires on time. Create it before sending the command that sets the TTL:
 *  while (await expiry.isPending(await cache.get(name), 'value', undefined)); */
export class Expiry {
  constructor(ttlMs) {
    this.due = performance.now() + ttlMs
  }

  /** Return whether to poll again. Fail if the value changes early, very late or to an unexpected value. */
  async isPending(got, before, after) {
    const lateMs = performance.now() - this.due
    if (isDeepStrictEqual(got, after)) {
      if (lateMs < -earlyMs) throw new Error(`${-lateMs} ms too early: ${inspect(got)}`)
      operations += 1
      return false
    }
    equal(got, before)
    if (lateMs > socketTimeoutMs) throw new Error(`still ${inspect(got)}`)
    await sleep(pollMs)
    return true
  }
}

export async function waitUntil(condition) {
  const deadline = performance.now() + resultMs
  while (!(await condition())) {
    if (performance.now() > deadline) throw new Error(`still false after ${resultMs} ms: ${condition}`)
    await sleep(pollMs)
  }
}

/** Run `work` several times at once, and throw the first error. */
export const runConcurrently = (count, work) => Promise.all(Array.from({ length: count }, work))

/** Run rounds until the time is over. Any error ends the program, even one that the library only reported. */
export async function main(...works) {
  const end = performance.now() + 1000 * Number(seconds)
  let rounds = 0
  for (; !rounds || performance.now() < end; rounds += 1)
    for (const work of works.filter(({ name }) => !chosen.length || chosen.includes(name))) {
      await work(`${work.name}-${randomUUID().slice(0, 13)}`)
      if (recordedErrors.length) throw recordedErrors[0]
    }
  console.log(JSON.stringify({ rounds, operations }))
  process.exit() // The libraries' clients and servers would keep the process alive.
}
