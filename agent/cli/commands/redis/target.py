"""Resolves Redis addresses and credentials from the command line or an agent's configuration."""

import argparse
import os
from contextlib import suppress
from pathlib import Path

from msgspec import Struct, ValidationError, convert, to_builtins

from agent.app.settings import ConfigError, load
from agent.cache.redis.config import TierConfig, TierTls
from agent.cache.redis.connect import credentials, tls_context
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.manager.manager_lock import client_name
from agent.cache.redis.manager.node import ConnectionOptions
from agent.cache.redis.urls import expand
from agent.cache.redis.validate import split_place
from agent.framework.config import Settings


class UsageError(Exception):
    """The arguments or the configuration file are invalid."""


class RedisTarget(Struct, frozen=True):
    """A Redis deployment. `mode` comes from the configuration; if empty, it is detected from the servers."""

    seeds: tuple[str, ...]
    mode: str
    master: str
    access: ConnectionOptions
    sentinel_access: ConnectionOptions


def where(args: argparse.Namespace) -> RedisTarget:
    """Raises UsageError."""
    config, mode = _from_flags(args) if args.nodes else _from_file(args)
    for node in config.nodes:
        if split_place(node) is None:
            raise UsageError(f"found node {node!r}, expected host:port")
    try:
        context = tls_context(config)
        login, sentinel_login = credentials(config), credentials(config, sentinel=True)
    except TierError as error:
        raise UsageError(error.detail) from error
    name = config.tls.server_name if config.tls is not None else ""
    # Read-only commands set no client name: they must not look like an active manager, and may lack the permission.
    own = client_name() if args.command == "rebalance" or (args.command == "check" and args.fix) else ""
    access = ConnectionOptions(*login, context, name, args.timeout, own)
    return RedisTarget(config.nodes, mode, config.master, access, ConnectionOptions(*sentinel_login, context, name, args.timeout))


def agent_settings(args: argparse.Namespace) -> Settings:
    """The settings of the agent whose identity the command may use. `--nodes` works without any."""
    with suppress(ConfigError):
        if args.config is not None:
            return load(Path(args.config), os.environ)
    return Settings()


def _from_flags(args: argparse.Namespace) -> tuple[TierConfig, str]:
    nodes = tuple(word.strip() for word in args.nodes.split(",") if word.strip())
    tls = None
    if args.tls or args.tls_authorities or args.tls_certificate:
        tls = TierTls(
            authorities=args.tls_authorities, certificate=args.tls_certificate, key=args.tls_key, server_name=args.tls_server_name
        )
    config = TierConfig(
        nodes=nodes,
        master=args.master,
        username=args.username,
        password_file=args.password_file,
        sentinel_username=args.sentinel_username,
        sentinel_password_file=args.sentinel_password_file,
        tls=tls,
    )
    fields = to_builtins(config)
    expand(fields)
    try:
        return convert(fields, TierConfig), ""
    except ValidationError as error:
        raise UsageError(f"--nodes: {error}") from error


def _from_file(args: argparse.Namespace) -> tuple[TierConfig, str]:
    if args.config is None:
        raise UsageError("--nodes host:port,… or --config FILE is required")
    try:
        settings = load(Path(args.config), os.environ)
    except ConfigError as error:
        raise UsageError(str(error)) from error
    config: TierConfig | None = getattr(settings.tiers, args.tier)
    if config is None:
        raise UsageError(f"{args.config} has no tiers.{args.tier}")
    return config, config.mode
