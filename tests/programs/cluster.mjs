// Shared code for the Node.js cluster clients. test_cluster_clients.py describes the arguments and the output.

import { AssertionError } from 'node:assert'
import { readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster } from 'ioredis'
import { report } from './failover.mjs'

export const name = process.env.NAME
export const [counter, copy] = [`{${name}}:counter`, `{${name}}:copy`]
export const script = "return redis.call('GET', KEYS[1])"
export const { username, password, ssl_ca_certs } = JSON.parse(process.env.LOGIN)
export const ca = readFileSync(ssl_ca_certs)

export function connectIoredis(nodes, options) {
  return new Cluster(nodes, {
    dnsLookup: (host, done) => done(null, host),
    slotsRefreshInterval: 5000,
    redisOptions: { username, password, tls: { ca } },
    ...options,
  }).on('error', (error) => {
    // On a busy machine, ioredis can exceed its limit of one second to connect and read the slots. It then tries again,
    // and keeps its commands queued. A command that fails is still reported by its caller.
    if (error.lastNodeError?.message !== 'timeout') report(error)
  })
}

/** `received` has the last message that was sent with each command. */
export async function runRounds(client, received, useKeys) {
  for (; ; await sleep(200)) {
    try {
      const count = String(await client.incr(counter))
      console.log(`count ${count} ${await client.get(counter)}`)
      await useKeys(count)
      for (const publish in received) {
        for (; received[publish] !== count; await sleep(50)) await client[publish](name, count)
      }
      console.log('round')
    } catch (error) {
      if (error instanceof AssertionError) throw error
      report(error)
    }
  }
}
