"""Command-line help and aliases."""

import shlex

import msgspec
import pytest

from agent.cli.commands.config import EVERYDAY
from agent.cli.main import COMMANDS, EXAMPLES, build_parser, main
from agent.framework.config import Settings


def test_overview_lists_every_command_once(capsys, monkeypatch):
    monkeypatch.setitem(COMMANDS, "ungrouped", ("", "a new command"))
    assert main(["--help"]) == 0
    listed = [line.split()[0] for line in capsys.readouterr().out.splitlines() if line.startswith("  ")]
    assert sorted(listed) == sorted([*COMMANDS, "version"])


@pytest.mark.parametrize("name", EXAMPLES)
def test_example_parses_and_every_argument_has_help(name):
    parsers = [build_parser(name)]
    parsers[0].parse_args(shlex.split(EXAMPLES[name])[2:])
    assert EXAMPLES[name] in parsers[0].format_help()
    for parser in parsers:
        assert "%%" not in parser.format_help()
        for action in parser._actions:
            if isinstance(action.choices, dict):
                parsers.extend(action.choices.values())
            else:
                assert action.help, (parser.prog, action.dest)


def test_subcommand_help_shows_defaults(capsys):
    with pytest.raises(SystemExit):
        main(["help", "audit", "show"])
    assert "maximum number of records (default: 20)" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(
    ("name", "alias", "original"),
    [
        ("rollout", "rollback web", "back web"),
        ("rollout", "undo web", "back web"),
        ("rollout", "promote web", "next web"),
        ("rollout", "restart start --max-unavailable 5%", "restart start --at-once 5%"),
        ("shards", "mark-dead a", "bury a"),
        ("shards", "unpin rooms", "forgive rooms"),
        ("pod", "wait", "await"),
        ("fleet", "status --ca-file ca.pem", "status --authorities ca.pem"),
        ("certificate", "--timeout 5", "--patience 5"),
    ],
)
def test_alias_is_equivalent(name, alias, original):
    parser = build_parser(name)
    assert parser.parse_args(alias.split()) == parser.parse_args(original.split())


def test_misspelled_command_gets_a_suggestion(capsys):
    assert main(["rolout"]) == 2
    assert "Did you mean `pilotfish rollout`?" in capsys.readouterr().err


@pytest.mark.parametrize("path", EVERYDAY)
def test_everyday_setting_exists(path):
    kind = msgspec.inspect.type_info(Settings)
    for name in path.split("."):
        choices = kind.types if isinstance(kind, msgspec.inspect.UnionType) else [kind]
        if name == "NAME":
            kind = choices[0].value_type
        else:
            fields = {field.encode_name: field.type for choice in choices for field in getattr(choice, "fields", ())}
            assert name in fields
            kind = fields[name]
