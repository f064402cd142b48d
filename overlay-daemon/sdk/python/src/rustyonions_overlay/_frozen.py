"""Parsed JSON that refuses changes, for the values that a watch gives to all its callers.

With `frozendict` and `tuple`, the data would fail `isinstance`, and differ from the same JSON as a read returns it.
"""

from typing import Any, NoReturn


def _refuse(*_: object, **__: object) -> NoReturn:
    raise TypeError("all callers share the data of a watch, so it is frozen: change a copy.deepcopy of it")


class FrozenDict(dict[str, Any]):
    __slots__ = ()
    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _refuse

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy is a plain dict."""
        return dict, (dict(self),)


class FrozenList(list[Any]):
    __slots__ = ()
    __setitem__ = __delitem__ = __iadd__ = __imul__ = _refuse
    append = clear = extend = insert = pop = remove = reverse = sort = _refuse

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy is a plain list."""
        return list, (list(self),)


_FROZEN_TYPES: dict[type, Any] = {dict: FrozenDict, list: FrozenList}


def frozen(data: Any) -> Any:
    """Returns a frozen copy of parsed JSON, and any other data as it is."""
    if type(data) not in _FROZEN_TYPES:
        return data
    copy = _FROZEN_TYPES[type(data)](data)
    # A value may have more levels than the call stack.
    pending = [copy]
    while pending:
        container = pending.pop()
        is_dict = type(container) is FrozenDict
        plain_type: Any = dict if is_dict else list
        for place, item in container.items() if is_dict else enumerate(container):
            if type(item) in _FROZEN_TYPES:
                item = _FROZEN_TYPES[type(item)](item)
                plain_type.__setitem__(container, place, item)
                pending.append(item)
    return copy
