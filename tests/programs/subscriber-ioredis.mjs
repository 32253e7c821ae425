// Subscribes with ioredis, which resubscribes by itself. test_lost_quorum.py describes the arguments and the output.

import Redis from 'ioredis'

const [host, port] = process.argv.slice(2)
const client = new Redis({ host, port: Number(port), enableReadyCheck: false }).on('error', console.error)
client.on('message', (channel, message) => console.log(`heard ${message}`))
await client.subscribe('news')
