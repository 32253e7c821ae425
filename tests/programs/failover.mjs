// Shared code for the Node.js programs that report errors and continue.

import { setTimeout as sleep } from 'node:timers/promises'

export const nodesOf = (json) => JSON.parse(json).map(([host, port]) => ({ host, port }))

export const report = (error) => console.log(`error ${error.message}`)

/** Run a command until it succeeds. */
export async function repeat(command) {
  for (;;) {
    try {
      return await command()
    } catch (error) {
      report(error)
      await sleep(10) // An immediate retry could keep the event loop from running.
    }
  }
}

/** The main loop of a Sentinel program, as described in test_sentinel_clients.py. */
export async function countForever(writer, reader) {
  for (;;) {
    const count = await repeat(() => writer.incr('counter'))
    console.log(`count ${count} ${await repeat(() => reader.get('counter'))}`)
  }
}
