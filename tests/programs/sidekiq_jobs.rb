# A Sidekiq producer or worker. job_application.py describes the arguments and the output.

require "json"
require "sidekiq"

if ENV["CLIENT_CONFIG"]
  load ENV["CLIENT_CONFIG"]
else
  # The sidekiq command loads this file again, without the arguments.
  nodes = JSON.parse(ENV["NODES"] ||= ARGV[1]).map { |host, port| { host: host, port: port } }
  redis = nodes.size == 1 ? nodes[0] : { url: "redis://mymaster", sentinels: nodes, role: :master }
  redis = { url: ENV["SERVER_URL"] } if ENV["SERVER_URL"]
  redis[:namespace] = ENV["KEY_PREFIX"] if ENV["KEY_PREFIX"]
  Sidekiq.configure_client { |config| config.redis = redis }
  Sidekiq.configure_server { |config| config.redis = redis }
end
$stdout.sync = true
DRIVER_ERROR = defined?(RedisClient) ? RedisClient::Error : Redis::BaseError # Sidekiq 7 uses redis-client.

def record(event, number)
  $stdout.write("#{event} #{number} #{Process.pid} #{Time.now.to_f}\n") if ENV["RECORD_TIMES"]
end

class Job
  include Sidekiq::Worker

  def perform(number)
    record("started", number)
    sleep 0.5 if File.exist?(ENV.fetch("SLOW_WHILE_EXISTS", ""))
    record("ended", number)
    $stdout.write("ran #{number}\n")
  end
end

if Sidekiq.server?
  Sidekiq.configure_server { |config| config.logger = Sidekiq::Logger.new($stderr, level: :warn) }
elsif ARGV[0] == "work"
  exec "sidekiq", "--require", __FILE__, "--concurrency", "5"
elsif ARGV[0] == "purge"
  require "sidekiq/api"
  Sidekiq::Queue.new.clear
  Sidekiq::ScheduledSet.new.clear
else
  $stdin.each_line do |line|
    number, delay_s = line.split.map(&:to_i)
    delay_s ? Job.perform_in(delay_s, number) : Job.perform_async(number)
    record("queued", number)
    puts "sent #{number}"
  rescue DRIVER_ERROR, Errno::ECONNRESET => error # redis-rb does not wrap a reset while it connects.
    puts "error #{error.inspect}"
    sleep 0.1
    retry
  end
end
