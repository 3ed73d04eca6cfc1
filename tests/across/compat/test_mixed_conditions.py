"""Conditional writes and scenes work while the only other replica still runs the last release."""

import pytest

from pilotfish import CompareFailed, Update
from tests.harness.documents.networks import BesideRelease
from tests.harness.documents.regions import DocumentRegions

CASTLE = Update().require("gold", at_least=500).increment("gold", -500).increment("castles")


def test_a_released_replica_confirms_copies_and_shares_claims(release, tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-2", strong=True, over=BesideRelease(release, {"eu-2"})) as region:
        new = region.client("eu").documents.document("wallets", "ann")
        old = region.client("eu-2").documents.document("wallets", "ann", consistency="strong")
        assert new.put({"gold": 1000}, if_absent=True).consistency == "strong"
        old.update(CASTLE)
        new.update(CASTLE)
        for wallet in (old, new):
            with pytest.raises(CompareFailed):
                wallet.update(CASTLE)

        for name in ("eu", "eu-2", "eu"):
            region.client(name).scene("duel").post(name, "Hello")
        assert [event.author for event in region.client("eu-2").scene("duel").history()] == ["eu", "eu-2", "eu"]
