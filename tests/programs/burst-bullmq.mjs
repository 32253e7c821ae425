// Adds a burst of BullMQ jobs on the client that their worker uses too, and waits until the queue is empty.
// It prints the jobs that were added and refused, the runs, and the jobs that ran.

import { setTimeout as sleep } from 'node:timers/promises'
import { Queue, Worker } from 'bullmq'
import Redis from 'ioredis'

const [host, port] = process.argv.slice(2)
const connection = new Redis({ host, port, maxRetriesPerRequest: null })
const queue = new Queue('jobs', { connection, defaultJobOptions: { removeOnComplete: true } })
const runs = []
new Worker('jobs', async (job) => void runs.push(job.data.number), { connection }).on('error', console.error)

const payload = 'x'.repeat(16 * 1024)
const results = []
for (let start = 0; start < 2000; start += 50) {
  const adds = Array.from({ length: 50 }, (_, at) => queue.add('run', { number: start + at, payload }))
  results.push(...(await Promise.allSettled(adds)))
}
const added = results.filter(({ status }) => status === 'fulfilled').length
while ((await queue.getJobCountByTypes('waiting', 'active')) > 0) await sleep(100)
console.log(added, results.length - added, runs.length, new Set(runs).size)
process.exit()
