// The Sentinel mode of ioredis. test_sentinel_clients.py describes the arguments and the output.

import Redis from 'ioredis'

const nodes = JSON.parse(process.argv[2]).map(([host, port]) => ({ host, port }))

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
  const count = await repeat(() => master.incr('counter'))
  console.log(`count ${count} ${await repeat(() => replica.get('counter'))}`)
}
