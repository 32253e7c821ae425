# A Sidekiq producer or worker. space_drill.py describes the jobs.

require "json"
require "sidekiq"
require "sidekiq/job_retry"

host, port = JSON.parse(ENV["NODES"] ||= ARGV[1]).first # The sidekiq command loads this file again, without arguments.
login = ENV["WORKER_USER"] ? { username: ENV["WORKER_USER"], password: "secret" } : {}
OPTIONS = { host: host, port: port, timeout: 2, **login }
Sidekiq.redis = ENV["PREFIX"].empty? ? OPTIONS : { **OPTIONS, namespace: ENV["PREFIX"] }
Redis.silence_deprecations = true
APPLICATION = ConnectionPool.new { Redis.new(OPTIONS) }
$stdout.sync = true

class Sidekiq::JobRetry
  def delay_for(*) = 1 # Sidekiq would add a growing random delay to `sidekiq_retry_in`.
end

class Job
  include Sidekiq::Worker
  sidekiq_options retry: 100

  def perform(number, payload)
    if number >= 0
      sleep ENV["JOB_S"].to_f
      APPLICATION.with { |redis| redis.setrange("written:#{number}", ENV["RESULT_BYTES"].to_i, "1") }
      if number % 5 == 0 && !File.exist?(marker = "#{ENV["MARKERS"]}/#{number}")
        File.write(marker, "")
        raise "this attempt fails on purpose"
      end
      Job.perform_async(~number, payload)
    end
    $stdout.write("ran #{number}\n")
  end
end

if Sidekiq.server?
  Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)
  Sidekiq.options[:poll_interval_average] = 0.5
elsif ARGV[0] == "work"
  exec "sidekiq", "--require", __FILE__, "--concurrency", "5"
else
  $stdin.each_line do |line|
    number, delay_s = line.split.map(&:to_i)
    Job.perform_in(delay_s || 0, number, "x" * ENV["PAYLOAD_BYTES"].to_i)
    puts "sent #{number}"
  rescue Redis::BaseError => error
    puts "error #{error.inspect}"
    sleep 0.1
    retry
  end
end
