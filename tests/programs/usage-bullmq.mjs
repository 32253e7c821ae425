// Like usage_queues.py, for a queue of BullMQ with its own prefix and with priorities. It can also pause the queue.

import { setTimeout } from 'node:timers/promises'
import { Queue, Worker } from 'bullmq'
import Redis from 'ioredis'

const [url, , action] = process.argv.slice(2)
const connection = new Redis(url, { maxRetriesPerRequest: null })
const options = { connection, prefix: '{shop}' }

async function job() {
  await connection.set('started', 1)
  while (!(await connection.exists('go'))) await setTimeout(100)
}

if (action === 'work') {
  new Worker('mail', job, options)
} else {
  const queue = new Queue('mail', options)
  for (let number = 0; number < 12; number++) await queue.add('job', {}, { priority: number % 3 })
  if (action === 'pause') await queue.pause()
  process.exit()
}
