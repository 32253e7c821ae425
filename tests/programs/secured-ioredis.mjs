// ioredis with TLS and a user. test_secured_libraries.py describes the arguments and the output.

import Redis from 'ioredis'
import { countForever } from './failover.mjs'
import { options } from './secured.mjs'

const client = new Redis({ ...options, keyPrefix: 'shop:' }).on('error', console.error)
client.on('end', () => client.connect().catch(console.error))

await countForever(client, client)
