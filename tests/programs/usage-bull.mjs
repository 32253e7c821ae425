// Like usage_queues.py, for Bull 4, which the table of job libraries does not list.

import { setTimeout } from 'node:timers/promises'
import Bull from 'bull'

const [url, , action] = process.argv.slice(2)
const queue = new Bull('mail', url)

if (action === 'work') {
  queue.process(async () => {
    await queue.client.set('started', 1)
    while (!(await queue.client.exists('go'))) await setTimeout(100)
  })
} else {
  for (let number = 0; number < 12; number++) await queue.add({})
  process.exit()
}
