"""The names under which earlier releases exported `manager_lock`."""

from agent.runtime.redis.manager import manager_lock

PREFIX = manager_lock.PREFIX
Held = manager_lock.ClusterBusy
own_name = manager_lock.client_name
see_that_alone = manager_lock.ensure_exclusive
