// A producer or worker of BullMQ, or of Bull if LIBRARY says so. job_application.py describes the arguments and the output.

import { existsSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { FlowProducer, Queue, Worker } from 'bullmq'
import { nodesOf, repeat, report } from './failover.mjs'

const concurrency = 10
const [role, nodes] = [process.argv[2], nodesOf(process.argv[3])]
const generated = process.env.CLIENT_CONFIG && (await import(process.env.CLIENT_CONFIG))
const cluster = process.env.CLUSTER_CLIENT && (await import('./cluster.mjs')).connectIoredis(nodes)
const url = process.env.SERVER_URL
const Bull = process.env.LIBRARY === 'bull' && (await import('bull')).default
const connection = (url && { url }) ?? cluster ?? generated?.connection ?? (nodes.length === 1 ? nodes[0] : { name: 'mymaster', sentinels: nodes })
const name = process.env.QUEUE ?? (cluster ? '{jobs}' : 'jobs')
const prefix = process.env.KEY_PREFIX ?? 'bull'
const age = Number(process.env.RESULT_TTL)
const retention = age ? { defaultJobOptions: { removeOnComplete: { age } }, streams: { events: { maxLen: 200 } } } : {}

function record(event, number) {
  if (process.env.RECORD_TIMES) console.log(`${event} ${number} ${process.pid} ${Date.now() / 1000}`)
}

function open() {
  if (Bull) return new Bull(name, url ?? `redis://${connection.host}:${connection.port}`, { prefix }).on('error', report)
  return new Queue(name, { connection, prefix, ...retention }).on('error', report)
}

async function produce() {
  const queue = open()
  const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()
  const jobs = []
  async function send() {
    for (let line; !(line = await lines.next()).done; ) {
      const [number, delayS = 0] = line.value.split(' ').map(Number)
      jobs.push([number, (await repeat(() => queue.add('double', { number }, { delay: 1000 * delayS }))).id])
      record('queued', number)
      console.log(`sent ${number}`)
    }
  }
  await Promise.all(Array.from({ length: concurrency }, send))
  for (const [number, id] of jobs) if ((await queue.getJob(id))?.returnvalue === 2 * number) console.log(`result ${number}`)
  await queue.close()
  cluster?.disconnect()
}

async function purge(how) {
  const queue = open()
  await how(queue)
  await queue.close()
}

/** Add ten flows. The children have the numbers from 100, and their parents, in another queue, those from 200. */
async function addFlows() {
  const flows = new FlowProducer({ connection, prefix })
  const job = (queueName, number) => ({ name: 'double', queueName, data: { number } })
  for (let n = 0; n < 10; n++) await flows.add({ ...job('parents', 200 + n), children: [job(name, 100 + n)] })
  await flows.close()
}

async function double({ data: { number } }) {
  record('started', number)
  if (existsSync(process.env.SLOW_WHILE_EXISTS ?? '')) await sleep(500)
  record('ended', number)
  console.log(`ran ${number}`)
  return 2 * number
}

if (role === 'produce') await produce()
else if (role === 'flows') await addFlows()
else if (role === 'purge') await purge((queue) => (Bull ? queue.empty() : queue.drain(true)))
else if (role === 'obliterate') await purge((queue) => queue.obliterate({ force: true }))
else if (Bull) open().process('double', concurrency, double)
else new Worker(name, double, { connection, prefix, concurrency }).on('error', report)
