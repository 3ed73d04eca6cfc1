"""Which revisions of a consensus group a late erasure of scenes covers."""

from agent.roleplay.scenes.ordering import Timeline


def timeline_of(*reads):
    timeline = Timeline()
    for began_at, revision in reads:
        timeline.note(began_at, revision)
    return timeline


def test_the_first_read_after_a_time_gives_its_revision():
    timeline = timeline_of((100, 5), (110, 7), (120, 7), (130, 9))
    assert [timeline.revision_at(time) for time in (90, 100, 115, 125, 130)] == [5, 7, 7, 9, None]


def test_a_slow_read_does_not_replace_a_later_one():
    timeline = timeline_of((100, 5), (110, 7), (105, 6))
    assert [timeline.revision_at(time) for time in (90, 107)] == [5, 7]


def test_the_revisions_of_a_replaced_group_are_forgotten():
    assert timeline_of((100, 50), (110, 3)).revision_at(90) == 3


def test_the_error_stays_a_small_share_of_the_age():
    day_s = 86_400
    timeline = timeline_of(*((second, second) for second in range(day_s + 1)))
    errors = {second: timeline.revision_at(second) - second for second in range(0, day_s, 100)}
    assert all(0 < error <= (day_s - second) / 50 for second, error in errors.items())
    assert max(errors.values()) > 100  # the old marks have been thinned
