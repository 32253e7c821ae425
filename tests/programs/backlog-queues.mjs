// The largest steps of each Node.js job queue, on a backlog of jobs of 1 KB. test_backlogs.py runs these.

import { once } from 'node:events'
import BeeQueue from 'bee-queue'
import Bull from 'bull'
import { Queue, Worker } from 'bullmq'
import Redis from 'ioredis'
import { equal, host, main, port, recordError, waitUntil } from './driver.mjs'

const jobs = Number(process.env.BACKLOG_JOBS)
const data = { payload: 'x'.repeat(1000) }
const connection = { host, port }
const redis = new Redis(connection)

/** Call `add(pipeline, ids)` for each batch of the backlog's jobs. */
async function inBatches(add) {
  for (let first = 0; first < jobs; first += 250) {
    const pipeline = redis.pipeline()
    add(pipeline, Array.from({ length: Math.min(250, jobs - first) }, (_, n) => `job${first + n}`))
    for (const [error] of await pipeline.exec()) if (error) throw error
  }
}

/** Replace a job that the library has stored with a backlog of copies, which is much faster than running them all. */
async function multiply(prefix, { id }, state) {
  const [fields, key] = [await redis.hgetall(prefix + id), prefix + state]
  const score = state === 'wait' ? null : await redis.zscore(key, id)
  await redis.del(prefix + id, key)
  await inBatches((to, ids) => {
    for (const copy of ids) to.hset(prefix + copy, fields)
    return score ? to.zadd(key, ids.flatMap((copy) => [score, copy])) : to.lpush(key, ids)
  })
}

async function runOne(queue, options) {
  const worker = new Worker(queue.name, async () => 1, { connection }).on('error', recordError).on('failed', (_, e) => recordError(e))
  const ended = Promise.race([once(worker, 'completed'), once(worker, 'failed')])
  const job = await queue.add('job', data, options)
  await ended
  await worker.close()
  return job
}

async function bullmqWith(name, state) {
  const queue = new Queue(name, { connection }).on('error', recordError)
  const options = state === 'delayed' ? { delay: 3_600_000 } : {}
  await multiply(`bull:${name}:`, await (state === 'completed' ? runOne(queue) : queue.add('job', data, options)), state)
  return queue
}

async function bullmqRemoveOnComplete(name) {
  const queue = await bullmqWith(name, 'completed')
  await runOne(queue, { removeOnComplete: 1000 })
  equal(await queue.getJobCounts('completed', 'failed'), { completed: 1000, failed: 0 })
}

async function bullmqDrain(name) {
  const queue = await bullmqWith(name, 'wait')
  await queue.drain()
  equal([await queue.count(), await queue.getJob('job0')], [0, undefined])
}

async function bullmqClean(name) {
  equal((await (await bullmqWith(name, 'completed')).clean(0, 0)).length, jobs)
}

async function bullmqObliterate(name) {
  await (await bullmqWith(name, 'completed')).obliterate({ count: jobs })
  equal(await redis.keys(`bull:${name}:*`), [])
}

async function bullmqPromote(name) {
  const queue = await bullmqWith(name, 'delayed')
  await queue.promoteJobs()
  equal(await queue.getJobCounts('wait', 'delayed'), { wait: jobs, delayed: 0 })
}

async function bullWithCompleted(name) {
  const queue = new Bull(name, { redis: connection }).on('error', recordError).on('failed', (_, error) => recordError(error))
  queue.process(async () => 1)
  const [[job]] = await Promise.all([once(queue, 'completed'), queue.add(data)])
  await multiply(`bull:${name}:`, job, 'completed')
  return queue
}

async function bullRemoveOnComplete(name) {
  const queue = await bullWithCompleted(name)
  await Promise.all([once(queue, 'completed'), queue.add(data, { removeOnComplete: 1000 })])
  equal(await queue.getCompletedCount(), 1000)
}

async function bullClean(name) {
  equal((await (await bullWithCompleted(name)).clean(0)).length, jobs)
}

async function beeQueueRaiseDelayed(name) {
  const stored = JSON.stringify({ data, options: {}, status: 'created' })
  await inBatches((to, ids) => {
    to.hset(`bq:${name}:jobs`, ids.flatMap((id) => [id, stored]))
    to.zadd(`bq:${name}:delayed`, ids.flatMap((id) => [1, id]))
  })
  const queue = new BeeQueue(name, { redis: connection, activateDelayedJobs: true }).on('error', recordError)
  queue.process(() => new Promise(() => {})) // Only a worker raises jobs. This one takes the first and keeps it.
  await waitUntil(async () => (await queue.checkHealth()).waiting === jobs - 1)
}

await main(
  bullmqRemoveOnComplete, bullmqDrain, bullmqClean, bullmqObliterate, bullmqPromote,
  bullRemoveOnComplete, bullClean, beeQueueRaiseDelayed,
)
