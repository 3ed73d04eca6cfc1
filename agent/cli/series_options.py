"""The options shared by commands that read time-series files."""

import argparse

from agent.fleet.coordinator.timeseries.reader import Options

_MARKS = {"point": ".", "comma": ","}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--column", help="the value column, if the file has several")
    parser.add_argument("--date-order", choices=("dmy", "mdy"), help="how to read dates such as 01/02/2024")
    parser.add_argument("--decimal", choices=tuple(_MARKS), help="the decimal mark, for numbers such as 1.234")


def options(args: argparse.Namespace) -> Options:
    return Options(args.column or "", args.date_order or "", _MARKS.get(args.decimal, ""))
