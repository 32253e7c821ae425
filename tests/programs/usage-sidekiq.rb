# Like usage_queues.py, for Sidekiq.

require "sidekiq"

class Job
  include Sidekiq::Worker
  sidekiq_options queue: "mail"

  def perform
    connection = Redis.new
    connection.set("started", 1)
    sleep 0.1 until connection.get("go")
  end
end

unless Sidekiq.server?
  ENV["REDIS_URL"] = ARGV[0]
  exec "sidekiq", "-r", __FILE__, "-q", "mail", "-c", "1" if ARGV[2] == "work"
  12.times { Job.perform_async }
end
