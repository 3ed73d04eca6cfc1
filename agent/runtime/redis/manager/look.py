"""The names under which earlier releases exported `inspection`."""

from agent.runtime.redis.manager import inspection

CLUSTER = inspection.CLUSTER
SENTINEL = inspection.SENTINEL
STANDALONE = inspection.STANDALONE
Look = inspection.Inspection
at_cluster = inspection.inspect_cluster
at_sentinels = inspection.inspect_sentinels
at_servers = inspection.inspect_servers
mode_of = inspection.mode_of
planned = inspection.plan_rebalance
