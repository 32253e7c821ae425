# The Sentinel mode of redis-rb. test_sentinel_clients.py describes the arguments and the output.

require 'json'
require 'redis'

$stdout.sync = true
sentinels = JSON.parse(ARGV[0]).map { |host, port| { host: host, port: port } }
master = Redis.new(url: 'redis://mymaster', sentinels: sentinels)
loop { puts "count #{master.incr('counter')} #{master.get('counter')}" }
