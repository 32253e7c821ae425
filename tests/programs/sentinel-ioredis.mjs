// The Sentinel mode of ioredis. test_sentinel_clients.py describes the arguments and the output.

import Redis from 'ioredis'
import { countForever, nodesOf } from './failover.mjs'

const nodes = nodesOf(process.argv[2])

if (process.argv.includes('defaults')) {
  const client = new Redis({ name: 'mymaster', sentinels: nodes }).on('error', console.error)
  await countForever(client, client)
}

const options = {
  name: 'mymaster',
  sentinels: nodes,
  sentinelCommandTimeout: 2000,
  failoverDetector: true,
  reconnectOnError: (error) => error.message.startsWith('CLUSTERDOWN') && 2,
}
// If +switch-master arrives while ioredis is reconnecting, it ends the client. The `end` listeners revive it.
const master = new Redis(options).on('error', console.error)
master.on('end', () => master.connect().catch(console.error))
// No event reports a replica that hangs, so this connection needs a timeout.
const replica = new Redis({ ...options, role: 'slave', socketTimeout: 3000 }).on('error', console.error)
replica.on('end', () => replica.connect().catch(console.error))

await countForever(master, replica)
