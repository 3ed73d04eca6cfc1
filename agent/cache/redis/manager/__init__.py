"""Inspects Redis servers and migrates the slots of a live cluster.

In outline:

    fleet = Fleet(["10.0.0.5:6379"], ConnectionOptions(name=client_name()))
    cluster = await inspection.inspect_cluster(fleet, SamplingOptions(), Thresholds())
    plan = inspection.plan_rebalance(cluster, Rules(), capacity={})
    await ensure_exclusive(fleet)
    mover = Mover(fleet, Throttle(RateLimits(), time.monotonic, asyncio.sleep), await node_timeout(fleet))
    outcome = await Rebalance(fleet, mover).run(plan.moves)
    repaired = await Repairer(mover).run()
"""
