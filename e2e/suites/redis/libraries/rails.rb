# Uses Rails' cache and rack-attack. Each argument is the port of one pod.

require "active_support/all"
require "rack"
require "rack/attack"
require "redis"

caches = ARGV.map { |port| ActiveSupport::Cache::RedisCacheStore.new(url: "redis://127.0.0.1:#{port}/1") }
Rack::Attack.throttle("all", limit: 5, period: 365 * 86_400) { "client" }
site = Rack::Attack.new(->(_) { [200, {}, []] })
statuses = Array.new(20) do |attempt|
  Rack::Attack.cache.store = caches[attempt % 3]
  # Increments replicate in the background.
  sleep 0.2
  site.call(Rack::MockRequest.env_for("/")).first
end

added = caches.map { |cache| cache.write("new", "v", unless_exist: true, expires_in: 60) }
fetched = caches.each_with_index.map { |cache, index| cache.fetch("page") { index } }
caches[0].delete_matched("pa*")
p [statuses.count(200), added, fetched, caches[1].read_multi("new", "page")]
