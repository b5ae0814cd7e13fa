"""The configuration of simulated members. Each start chooses some settings anew."""

from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING

from kvnode.config.node import NodeConfig
from kvnode.config.settings import InitialClusterState
from kvnode.raft.types import MemberId
from kvtest.members.local_member import local_config
from kvtest.sim.network import url_of
from kvtest.sim.probes import STALL_LIMIT_S

if TYPE_CHECKING:
    from kvtest.sim.world import SimWorld

__all__ = ["config_of"]

_defaults = cache(local_config)


def config_of(world: "SimWorld", member_id: MemberId) -> NodeConfig:
    """Return the configuration for the next start of a member."""
    rng, plan, disk = world.rng, world.plan, world.disks[member_id]
    # After a blackout, nobody has changed the flags of the member that has lost its disk.
    is_founder = member_id <= plan.voters and (not disk.is_replacement or bool(plan.blackouts))
    others = range(1, plan.voters + 1) if is_founder else world.disks
    checks_hashes = rng.random() < 0.3
    slice_records = rng.choice([5, 50])
    return replace(
        _defaults(),
        name=f"m{member_id}",
        data_dir=disk.path,
        initial_advertise_peer_urls=(url_of(member_id),),
        advertise_client_urls=(f"http://m{member_id}:2379",),
        initial_cluster={f"m{other}": (url_of(other),) for other in others},
        initial_cluster_state=InitialClusterState.NEW if is_founder else InitialClusterState.EXISTING,
        quota_compaction=bool(plan.floods),
        snapshot_count=plan.log_entries,
        snapshot_catchup_entries=rng.choice([0, 5, 50]),
        compaction_batch_limit=slice_records,
        compaction_sleep_interval_s=slice_records / 400,
        auto_compaction_retention=rng.choice(["0", "0", "3s"]),
        nospace_auto_disarm=True,
        wait_for_fill=bool(plan.follower_kills),
        disk_stall_timeout_s=STALL_LIMIT_S,
        warning_apply_duration_s=0.0,
        strict_reconfig_check=rng.random() < 0.2,
        max_learners=plan.max_members,
        feature_level_delay_s=0.0 if plan.readers else 1.0,
        # Some clusters get their history only in the middle of a run, as after an upgrade.
        max_feature_level=1 if not (world.now_s or plan.follower_kills) and rng.random() < 0.1 else -1,
        pace_messages=rng.random() < 0.8,
        rolling_hash_check_time_s=2.0,
        corrupt_check_time_s=3.0 if checks_hashes else 0.0,
        compact_hash_check_time_s=3.0,
        feature_gates={
            **_defaults().feature_gates,
            "CompactHashCheck": checks_hashes,
            "InitialCorruptCheck": checks_hashes,
        },
    )
