// What the drivers in JavaScript share: see driver.py, which says the same in Python.
//
//     node tests/programs/keyv.mjs 127.0.0.1:6379 10

import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { isDeepStrictEqual, inspect } from 'node:util'

const [address, seconds, ...chosen] = process.argv.slice(2)
export const [host, port] = [address.slice(0, address.lastIndexOf(':')), Number(address.split(':').at(-1))]
export const url = `redis://${host}:${port}`

/** The time limit of sockets: an election holds up answers for some seconds. */
export const patienceMs = 15_000
/** How long to wait for a job or a message. */
export const resultMs = 60_000
const pollMs = 10
/** By so much servers may be ahead: they read the clock once for many commands, and count milliseconds. */
export const earlyMs = 50

let operations = 0
/** Errors that a program has only told by an event, and gone on. */
const told = []
export const tell = (error) => told.push(error)

/** Each answer that is checked is an operation. */
export function equal(got, wanted) {
  operations += 1
  if (!isDeepStrictEqual(got, wanted)) throw new Error(`${inspect(got)} instead of ${inspect(wanted)}`)
}

/** When something has to change by itself. Made before the command that sets the time to live is sent:
 *  while (await expiry.awaited(await cache.get(name), 'value', undefined)); */
export class Expiry {
  constructor(ttlMs) {
    this.due = performance.now() + ttlMs
  }

  /** Whether to ask again: it may change neither too early, nor long after its time, nor to something else. */
  async awaited(got, before, after) {
    const lateMs = performance.now() - this.due
    if (isDeepStrictEqual(got, after)) {
      if (lateMs < -earlyMs) throw new Error(`${-lateMs} ms too early: ${inspect(got)}`)
      operations += 1
      return false
    }
    equal(got, before)
    if (lateMs > patienceMs) throw new Error(`still ${inspect(got)}`)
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
export const together = (count, work) => Promise.all(Array.from({ length: count }, work))

/** Run rounds until the time is over. Any error ends the program, even one that the library only reported. */
export async function main(...works) {
  const end = performance.now() + 1000 * Number(seconds)
  let rounds = 0
  for (; !rounds || performance.now() < end; rounds += 1)
    for (const work of works.filter(({ name }) => !chosen.length || chosen.includes(name))) {
      await work(`${work.name}-${randomUUID().slice(0, 13)}`)
      if (told.length) throw told[0]
    }
  console.log(JSON.stringify({ rounds, operations }))
  process.exit() // The libraries' clients and servers would keep the process alive.
}
