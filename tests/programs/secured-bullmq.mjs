// BullMQ with TLS and a user. test_secured_libraries.py describes the arguments and the output.

import { Queue, QueueEvents, Worker } from 'bullmq'
import { repeat } from './failover.mjs'
import { options } from './secured.mjs'

const resultMs = 5000
const settings = { connection: options, prefix: 'shop' }

const queue = new Queue('jobs', settings).on('error', console.error)
const events = new QueueEvents('jobs', { ...settings, lastEventId: '0' }).on('error', console.error)
new Worker('jobs', async ({ data }) => data.number, settings).on('error', console.error)

for (let number = 1; ; number++) {
  const result = await repeat(async () => (await queue.add('echo', { number })).waitUntilFinished(events, resultMs))
  console.log(`count ${number} ${result}`)
}
