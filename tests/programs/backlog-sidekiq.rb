# Sidekiq's largest step: a job that dies trims the set of dead jobs, whose members are whole jobs, in a transaction.

require "sidekiq/api"

Sidekiq.redis = {url: "redis://#{ARGV[0]}/0"}
jobs = Integer(ENV.fetch("BACKLOG_JOBS"))
job = ->(n) { Sidekiq.dump_json({"class" => "Job", "args" => ["x" * 1000], "jid" => format("%024x", n)}) }
dead = Sidekiq::DeadSet.new
(0...jobs).each_slice(250) { |numbers| Sidekiq.redis { |to| to.zadd(dead.name, numbers.map { |n| [1, job[n]] }) } }
dead.kill(job[jobs], notify_failure: false)
abort "#{dead.size} dead jobs are left" unless dead.size == 1
