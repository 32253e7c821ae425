# A Sidekiq producer or worker. job_application.py describes the arguments and the output.

require "json"
require "sidekiq"

if ENV["CLIENT_CONFIG"]
  load ENV["CLIENT_CONFIG"]
else
  # The sidekiq command loads this file again, without the arguments.
  nodes = JSON.parse(ENV["NODES"] ||= ARGV[1]).map { |host, port| { host: host, port: port } }
  redis = nodes.size == 1 ? nodes[0] : { url: "redis://mymaster", sentinels: nodes, role: :master }
  Sidekiq.configure_client { |config| config.redis = redis }
  Sidekiq.configure_server { |config| config.redis = redis }
end
$stdout.sync = true
DRIVER_ERROR = defined?(RedisClient) ? RedisClient::Error : Redis::BaseError # Sidekiq 7 uses redis-client.

class Job
  include Sidekiq::Worker

  def perform(number) = $stdout.write("ran #{number}\n")
end

if Sidekiq.server?
  Sidekiq.configure_server { |config| config.logger = Sidekiq::Logger.new($stderr, level: :warn) }
elsif ARGV[0] == "work"
  exec "sidekiq", "--require", __FILE__, "--concurrency", "5"
else
  $stdin.each_line do |line|
    Job.perform_async(line.to_i)
    puts "sent #{line}"
  rescue DRIVER_ERROR, Errno::ECONNRESET => error # redis-rb does not wrap a reset while it connects.
    puts "error #{error.inspect}"
    sleep 0.1
    retry
  end
end
