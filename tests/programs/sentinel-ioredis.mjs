// The Sentinel mode of ioredis. test_sentinel_clients.py describes the arguments and the output.

import Redis from 'ioredis'
import { countForever, nodesOf } from './failover.mjs'

const nodes = nodesOf(process.argv[2])

const options = {
  name: 'mymaster',
  sentinels: nodes,
  sentinelCommandTimeout: 2000,
  reconnectOnError: (error) => error.message.startsWith('CLUSTERDOWN') && 2,
}
// This timer outlives a broken connection and closes the next one, which would repeat a write in the other tests.
if (process.argv[3] === 'timeout') options.socketTimeout = 5000
const master = new Redis(options).on('error', console.error)
// The failover detector cannot subscribe to +switch-master. This checks that enabling it does no harm.
const replica = new Redis({ ...options, role: 'slave', failoverDetector: true }).on('error', console.error)

await countForever(master, replica)
