// The Sentinel client of node-redis. test_sentinel_clients.py describes the arguments and the output.

import { createSentinel } from 'redis'
import { countForever, nodesOf } from './failover.mjs'

const nodes = nodesOf(process.argv[2])

if (process.argv.includes('defaults')) {
  const plain = await createSentinel({ name: 'mymaster', sentinelRootNodes: nodes }).on('error', console.error).connect()
  await countForever(plain, plain)
}

const client = createSentinel({
  name: 'mymaster',
  sentinelRootNodes: nodes,
  sentinelClientOptions: { socket: { socketTimeout: 1000 }, pingInterval: 250 },
  nodeClientOptions: { socket: { reconnectStrategy: false } },
})
await client.on('error', console.error).connect()

await countForever(client, client)
