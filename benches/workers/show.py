"""Shows the generated worker of a seed, and what the oracle knows about it."""

import argparse
import shlex
from pathlib import Path

from generated import files
from generated.oracle import table
from generated.parameters import draw
from generated.program import source
from generated.statements import Statements


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seed", type=int, metavar="SEED")
    add_command = parser.add_subparsers(dest="command", required=True).add_parser
    add_command("source", help="print the program")
    add_command("table", help="print the outcomes of each row, with their counts and a witness")
    witness = add_command("witness", help="print the steps of a witness, such as `kill 12`")
    add = witness.add_argument
    add("row", choices=table.ROWS)
    add("number", type=int)
    add("--deeper", action="store_true", help="the witness is from the file truth-ROW.json")
    add = add_command("write", help="write the files, and print their check").add_argument
    add("directory", type=Path)
    add("--scale", type=float, default=1, help="multiply all times of the worker by this")
    return parser.parse_args()


def main() -> None:
    args = parse_arguments()
    worker = draw(args.seed)
    print(f"# {worker.summary()}")
    match args.command:
        case "source":
            print(f"# {Statements(worker).enqueue()}\n{source(worker)}", end="")
        case "table":
            for row, entry in table.true_table(worker).items():
                print(table.describe(row, entry))
        case "witness":
            outcomes = table.trace(worker, args.row, args.number, args.deeper)
            print(f"Outcomes: {'; '.join(sorted(outcomes))}")
        case "write":
            command = files.write(worker, args.directory.absolute(), [], args.scale)
            variables = [f"{name}={shlex.quote(text)}" for name, text in command.variables.items()]
            print(shlex.join(["cd", str(command.directory)]))
            print(*variables, shlex.join(["rowlock", *command.arguments]))


if __name__ == "__main__":
    main()
