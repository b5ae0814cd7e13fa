"""The output formats of ``kvctl``, by name."""

from kvtools.output.printer import Printer

__all__ = ["FORMATS", "printer_for"]

FORMATS = ("simple", "json", "fields", "table", "protobuf")


def printer_for(format_name: str, *, is_hex: bool = False) -> Printer:
    """Return the printer of a format.  Only its module is imported, because `rich` loads slowly.

    With ``is_hex``, keys, values and IDs are printed in hexadecimal if the format supports it.
    """
    match format_name:
        case "json":
            from kvtools.output.json_printer import JsonPrinter

            return JsonPrinter(is_hex=is_hex)
        case "protobuf":
            from kvtools.output.protobuf import ProtobufPrinter

            return ProtobufPrinter()
        case "fields":
            from kvtools.output.fields import FieldsPrinter

            return FieldsPrinter(is_hex=is_hex)
        case "table":
            from kvtools.output.table import TablePrinter

            return TablePrinter()
        case "simple":
            from kvtools.output.simple import SimplePrinter

            return SimplePrinter(is_hex=is_hex)
    raise ValueError(f"unknown output format {format_name!r}; one of {', '.join(FORMATS)}")
