// A producer or worker of BullMQ, or of Bull if LIBRARY says so. space_drill.py describes the jobs.

import { existsSync, writeFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import Bull from 'bull'
import { Queue, Worker } from 'bullmq'
import Redis from 'ioredis'
import { nodesOf, repeat, report } from './failover.mjs'

const { LIBRARY, PREFIX, WORKER_USER } = process.env
const login = WORKER_USER ? { username: WORKER_USER, password: 'secret' } : {}
const connection = { ...nodesOf(process.argv[3])[0], ...login }
const prefix = PREFIX || 'bull'
const application = new Redis({ ...connection, commandTimeout: 2000 }).on('error', report)
const defaultJobOptions = { attempts: 100, backoff: 1000, removeOnComplete: true }
const delays = { lockDuration: 5000, stalledInterval: 5000, runRetryDelay: 1000 }
const queue =
  LIBRARY === 'bull'
    ? new Bull('jobs', { redis: connection, prefix, defaultJobOptions, settings: delays })
    : new Queue('jobs', { connection, prefix, defaultJobOptions })
queue.on('error', report)

async function run({ data: { number, payload } }) {
  if (number >= 0) {
    await sleep(1000 * process.env.JOB_S)
    await application.setrange(`written:${number}`, process.env.RESULT_BYTES ?? 0, '1')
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
} else if (LIBRARY === 'bull') {
  queue.process('run', 2, run)
} else {
  new Worker('jobs', run, { connection, prefix, concurrency: 2, ...delays }).on('error', report)
}
