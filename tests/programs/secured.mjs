// The ioredis options for TLS and a user. test_secured_libraries.py describes the arguments and the output.

import { readFileSync } from 'node:fs'
import { nodesOf } from './failover.mjs'

const nodes = nodesOf(process.argv[2])
const { username, password, ssl_ca_certs, ssl_certfile, ssl_keyfile } = JSON.parse(process.env.LOGIN)

const tls = { ca: readFileSync(ssl_ca_certs) }
if (ssl_certfile) Object.assign(tls, { cert: readFileSync(ssl_certfile), key: readFileSync(ssl_keyfile) })

const sentinel = {
  name: 'mymaster',
  sentinels: nodes,
  sentinelCommandTimeout: 2000,
  failoverDetector: true,
  reconnectOnError: (error) => error.message.startsWith('CLUSTERDOWN') && 2,
  sentinelUsername: username,
  sentinelPassword: password,
  sentinelTLS: tls,
  enableTLSForSentinelMode: true,
}

export const options = { username, password, tls, ...(nodes.length === 1 ? nodes[0] : sentinel) }
