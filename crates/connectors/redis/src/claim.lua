-- Shuts older publishers of counters out, and says what was published last.
--
-- KEYS[1]  the newest attempt of the job
-- KEYS[2]  what is known about the counters: a hash
--   owner     the job that goes on with them; a job that starts from a savepoint takes them over
--   was:<job> jobs that have lost them
--   cut       the last checkpoint that was published
--   part      the checkpoint and the part that were published last
--   lacks     1 while counters may lack increments; the next checkpoint then has all totals
-- ARGV     token, job
-- Returns  'fenced' with the newest token, 'taken' with the new owner, or 'ok' with the last checkpoint
local token, job = ARGV[1], ARGV[2]
local newest = redis.call('GET', KEYS[1])
if newest and newest > token then
  return {'fenced', newest}
end
if KEYS[2] == '' then
  redis.call('SET', KEYS[1], token, 'PX', 2592000000)
  return {'ok', '0'}
end
local home = KEYS[2]
local was = redis.call('HMGET', home, 'owner', 'cut', 'was:' .. job)
if was[1] ~= job then
  if was[3] then
    return {'taken', was[1]}
  end
  if was[1] then
    redis.call('HSET', home, 'was:' .. was[1], 1)
  end
  redis.call('HSET', home, 'owner', job, 'cut', 0, 'lacks', 1)
  was[2] = '0'
end
redis.call('SET', KEYS[1], token, 'PX', 2592000000)
return {'ok', was[2]}
