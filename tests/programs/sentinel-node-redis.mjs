// The Sentinel client of node-redis. test_sentinel_clients.py describes the arguments and the output.

import { createSentinel } from 'redis'

const nodes = JSON.parse(process.argv[2]).map(([host, port]) => ({ host, port }))

const client = createSentinel({
  name: 'mymaster',
  sentinelRootNodes: nodes,
  scanInterval: 5000,
  sentinelClientOptions: { socket: { socketTimeout: 1000 }, pingInterval: 250 },
  nodeClientOptions: { socket: { reconnectStrategy: false } },
})
await client.on('error', console.error).connect()

async function repeat(command) {
  for (;;) {
    try {
      return await command()
    } catch (error) {
      console.log(`error ${error.message}`)
    }
  }
}

for (;;) {
  const count = await repeat(() => client.incr('counter'))
  console.log(`count ${count} ${await repeat(() => client.get('counter'))}`)
}
