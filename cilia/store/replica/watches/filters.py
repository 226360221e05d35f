"""Matches objects against the filters of a watch. No I/O."""

from functools import lru_cache
from typing import Any, Final, get_args

from cilia.contracts.calls import Call
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.watches import Item, Watch
from cilia.runtime.errors import Refused

FILTERS: Final = ("namespace", "name", "node", "labels")


class ItemFilter:
    """The filters of one request. A call supports the filters that are fields of its objects.

    Raises:
        Refused: The call does not support a filter, or the selector is invalid.
    """

    def __init__(self, call: Call[Watch, Any], request: Watch) -> None:
        supported = [field for field in FILTERS if field in get_args(call.reply)[0].__struct_fields__]
        self.values = {field: value for field in FILTERS if (value := getattr(request, field))}
        for field, value in self.values.items():
            if field not in supported:
                text = f"{call.name} cannot filter by {field}, only by {', '.join(supported)}"
                raise Refused(Problem(ProblemCode.INVALID, text, field, value))
        self.node = request.node
        labels = self.values.pop("labels", "")
        try:
            self._selects = lru_cache(LabelSelector.parse(labels).selects) if labels else None
        except ValueError as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "labels", labels)) from error

    def matches(self, item: Item) -> bool:
        """Return True if an object passes all filters."""
        return self._has_values(item) and (self._selects is None or self._selects(getattr(item, "labels", ())))

    def may_have_matched(self, old: Item) -> bool:
        """Like :meth:`matches`, for a replaced object whose identity may be gone already."""
        return self.matches(old) if getattr(old, "labels", ()) else self._has_values(old)

    def _has_values(self, item: Item) -> bool:
        return all(getattr(item, field) == value for field, value in self.values.items())
