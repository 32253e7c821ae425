// BullMQ, with ioredis: https://docs.bullmq.io

import { FlowProducer, Queue, QueueEvents, Worker } from 'bullmq'
import { earlyMs, equal, host, main, port, resultMs, recordError } from './driver.mjs'

const options = { connection: { host, port } }
const numbers = (count) => Array.from({ length: count }, (_, n) => n)

/** Run `use` with a new queue and a worker. Its second argument waits for a job's result on the stream of events. */
async function withWorker(name, processor, use) {
  const queue = new Queue(name, options).on('error', recordError)
  const events = new QueueEvents(name, { ...options, lastEventId: '0' }).on('error', recordError).setMaxListeners(0)
  const worker = new Worker(name, processor, { ...options, concurrency: 5 }).on('error', recordError)
  await use(queue.setMaxListeners(0), (job) => job.waitUntilFinished(events, resultMs))
  await worker.close()
  await events.close()
  await queue.obliterate()
  await queue.close()
}

async function results(name) {
  await withWorker(name, async ({ data }) => 2 * data.n, async (queue, resultOf) => {
    const jobs = await queue.addBulk(numbers(100).map((n) => ({ name: 'double', data: { n }, opts: { priority: n % 3 } })))
    equal(await Promise.all(jobs.map(resultOf)), numbers(100).map((n) => 2 * n))
    equal(await queue.getJobCounts('completed', 'active', 'failed'), { completed: 100, active: 0, failed: 0 })
  })
}

async function delayed(name) {
  await withWorker(name, async () => Date.now(), async (queue, resultOf) => {
    const jobs = await Promise.all([600, 200, 400].map((delay) => queue.add('later', {}, { delay })))
    for (const job of jobs) equal((await resultOf(job)) > job.timestamp + job.opts.delay - earlyMs, true)
  })
}

async function retries(name) {
  async function succeedOnThirdAttempt({ attemptsMade }) {
    if (attemptsMade < 2) throw new Error('on purpose')
    return attemptsMade
  }
  await withWorker(name, succeedOnThirdAttempt, async (queue, resultOf) => {
    const backoff = { type: 'exponential', delay: 50 }
    equal(await resultOf(await queue.add('succeeds', {}, { attempts: 3, backoff })), 2)
    equal(await resultOf(await queue.add('fails', {}, { attempts: 2 })).catch(({ message }) => message), 'on purpose')
    equal(await queue.getJobCounts('completed', 'failed'), { completed: 1, failed: 1 })
  })
}

/** Each job of a tree returns the number of jobs in its subtree. */
async function flows(name) {
  const size = async (job) => Object.values(await job.getChildrenValues()).reduce((sum, n) => sum + n, 1)
  const tree = (depth) => ({ name: 'size', queueName: name, children: numbers(depth && 3).map(() => tree(depth - 1)) })
  await withWorker(name, size, async (_, resultOf) => {
    const producer = new FlowProducer(options).on('error', recordError)
    equal(await resultOf((await producer.add(tree(3))).job), 1 + 3 + 9 + 27)
    await producer.close()
  })
}

/** One script deletes 10,000 waiting jobs. */
async function drain(name) {
  const queue = new Queue(name, options).on('error', recordError)
  let jobs
  for (let batch = 0; batch < 10; batch++) jobs = await queue.addBulk(numbers(1000).map((n) => ({ name: 'idle', data: { n } })))
  equal(await queue.getWaitingCount(), 10_000)
  await queue.drain()
  equal([await queue.getWaitingCount(), await queue.getJob(jobs.at(-1).id)], [0, undefined])
  await queue.obliterate()
  await queue.close()
}

await main(results, delayed, retries, flows, drain)
