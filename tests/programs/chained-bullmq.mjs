// A BullMQ producer or worker. test_refused_writes.py describes the jobs.

import { existsSync, writeFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { Queue, Worker } from 'bullmq'
import Redis from 'ioredis'
import { nodesOf, repeat, report } from './failover.mjs'

const [connection] = nodesOf(process.argv[3])
const application = new Redis({ ...connection, commandTimeout: 2000 }).on('error', report)
const defaultJobOptions = { attempts: 100, backoff: 1000, removeOnComplete: true }
const queue = new Queue('jobs', { connection, defaultJobOptions }).on('error', report)

async function run({ data: { number, payload } }) {
  if (number >= 0) {
    await sleep(1000 * process.env.JOB_S)
    await application.set(`written:${number}`, 1)
    const marker = `${process.env.MARKERS}/${number}`
    if (number % 5 === 0 && !existsSync(marker)) {
      writeFileSync(marker, '')
      throw new Error('this attempt fails on purpose')
    }
    await queue.add('run', { number: ~number, payload })
  }
  console.log(`ran ${number}`)
}

if (process.argv[2] === 'produce') {
  const payload = 'x'.repeat(process.env.PAYLOAD_BYTES)
  for await (const line of createInterface({ input: process.stdin })) {
    await repeat(() => queue.add('run', { number: Number(line), payload }))
    console.log(`sent ${line}`)
  }
} else {
  const delays = { lockDuration: 5000, stalledInterval: 5000, runRetryDelay: 1000 }
  new Worker('jobs', run, { connection, concurrency: 2, ...delays }).on('error', report)
}
