"""The base class of formats that print the servers' responses as they are."""

from abc import abstractmethod
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message
from kvnode.pb import rpc_pb2

from kvtools.output.printer import AnswerView, Printer

if TYPE_CHECKING:
    from kvtools.output.printer import AnyResponse

__all__ = ["MessagePrinter"]


class MessagePrinter(Printer):
    """Prints the whole response message of each result."""

    @abstractmethod
    def message(self, message: Message) -> None:
        """Print a message."""

    def answer(self, response: "AnyResponse", view: AnswerView) -> None:
        if isinstance(response, Message):
            self.message(response)

    def _print_response(self, response: Any, *_: Any, **__: Any) -> None:
        self.message(response)

    put = range = delete = txn = members = alarms = _print_response
    lease_granted = lease_renewed = lease_time_to_live = leases = _print_response

    def member_added(self, name: str, response: rpc_pb2.MemberAddResponse) -> None:
        self.message(response)

    def leader_moved(self, from_id: int, to_id: int, response: rpc_pb2.MoveLeaderResponse) -> None:
        self.message(response)
