"""Prepare and run statements.

The type of a parameter is that of its cast, or that of the function's argument, or text.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from coterie.fronts.postgres import sql, values
from coterie.fronts.postgres.errors import SqlError
from coterie.fronts.postgres.functions import Function, Functions, Row, column_of
from coterie.fronts.postgres.sql import (
    SUPPORTED_HINT,
    ArrayLiteral,
    Constant,
    From,
    FunctionCall,
    Parameter,
)
from coterie.fronts.postgres.values import BY_NAME, INT4, INT8, TEXT, TYPES, UNKNOWN
from coterie.fronts.postgres.wire import Column

PARAMETERS_MAX: Final = 100

_SHOWN_AS: Final = {
    "timezone": "TimeZone",
    "datestyle": "DateStyle",
    "intervalstyle": "IntervalStyle",
}


class Prepared(NamedTuple):
    """A prepared statement; `columns` is None if it returns no rows."""

    statement: sql.Statement | None
    types: tuple[int, ...]
    columns: tuple[Column, ...] | None


class Statements:
    """Prepares statements, and runs SELECT."""

    def __init__(self, functions: Functions):
        self._functions = functions

    def prepare(self, statement: sql.Statement | None, declared: Sequence[int]) -> Prepared:
        """Determine the types of a statement's parameters and columns.

        Raises:
            SqlError: a function, column or type does not exist.
        """
        types = dict(enumerate(declared, 1))
        columns: tuple[Column, ...] | None = None
        if isinstance(statement, From):
            columns = self._columns_of(statement)
            self._type(statement.call, TEXT, types)
        elif isinstance(statement, sql.Select):
            for item in statement.items:
                self._type(item.expression, TEXT, types)
            columns = tuple(self._column_of(item, types) for item in statement.items)
        elif isinstance(statement, sql.Show):
            columns = (column_of(_SHOWN_AS.get(statement.name, statement.name), TYPES[TEXT]),)
        count = max(types, default=0)
        if count > PARAMETERS_MAX:
            raise SqlError("54000", f"too many parameters: {count}; use at most {PARAMETERS_MAX}")
        return Prepared(
            statement, tuple(types.get(number) or TEXT for number in range(1, count + 1)), columns
        )

    def _columns_of(self, statement: From) -> tuple[Column, ...]:
        call = statement.call
        columns = self._function(call).columns
        by_name = {column.name: column for column in columns}
        for name, _ in (*(statement.columns or ()), *statement.order):
            if name not in by_name:
                raise SqlError(
                    "42703",
                    f'column "{name}" does not exist',
                    f"{call.name} returns {', '.join(by_name)}; see the setting front_postgres_columns.",
                )
        if statement.counted_as is not None:
            return (column_of(statement.counted_as, TYPES[INT8]),)
        if statement.columns is None:
            return columns
        return tuple(by_name[name]._replace(name=label) for name, label in statement.columns)

    def _column_of(self, item: sql.SelectItem, types: dict[int, int]) -> Column:
        expression = item.expression
        if isinstance(expression, FunctionCall):
            function = self._function(expression)
            if function.returns_rows:
                raise SqlError(
                    "0A000",
                    f"{expression.name} returns a table, not a single value",
                    f"Use SELECT * FROM {expression.name}(…).",  # noqa: S608 - only a hint
                )
            return function.columns[0]._replace(name=item.label)
        if isinstance(expression, ArrayLiteral):
            raise SqlError("0A000", "selecting an array is not supported", SUPPORTED_HINT)
        oid = TEXT
        if isinstance(expression, Parameter):
            oid = types.get(expression.number) or TEXT
        elif isinstance(expression.value, bool):
            oid = values.BOOL
        elif isinstance(expression.value, int):
            oid = INT4 if -(2**31) <= expression.value < 2**31 else INT8
        if expression.cast is not None:
            oid = _find_type(expression.cast)
        return column_of(item.label, TYPES.get(oid, TYPES[TEXT]))

    def _type(self, expression: Any, wanted: int, types: dict[int, int]) -> None:
        """Add the types of the parameters in an expression to `types`."""
        if isinstance(expression, Parameter):
            oid = wanted if expression.cast is None else _find_type(expression.cast)
            if not types.get(expression.number):
                types[expression.number] = oid
        elif isinstance(expression, ArrayLiteral):
            for item in expression.items:
                self._type(item, TEXT, types)
        elif isinstance(expression, FunctionCall):
            function = self._function(expression)
            for argument, oid in zip(expression.arguments, function.argument_types, strict=False):
                self._type(argument, oid, types)

    async def rows(
        self, statement: sql.Select | From, columns: Sequence[Column], arguments: tuple[Any, ...]
    ) -> list[Row]:
        """Run a statement.

        Raises:
            SqlError: raised by its functions.
        """
        if isinstance(statement, From):
            return self._select(statement, list(await self._call(statement.call, arguments)))
        cells: list[Any] = []
        for item, column in zip(statement.items, columns, strict=True):
            if isinstance(item.expression, FunctionCall):
                cells.append((await self._call(item.expression, arguments))[0][0])
            else:
                cells.append(_value(item.expression, column.type, arguments))
        return [cells]

    def _select(self, statement: From, rows: list[Row]) -> list[Row]:
        """Apply ORDER BY, LIMIT and the list of columns to the rows of a function."""
        call = statement.call
        columns = self._function(call).columns
        positions = {column.name: position for position, column in enumerate(columns)}
        if statement.counted_as is not None:
            counted: list[Row] = [(len(rows),)]
            return counted[: statement.limit]
        # Sorting is stable: start with the last column.
        for name, is_descending in reversed(statement.order):
            position = positions[name]
            kind = columns[position].type
            rows.sort(key=lambda row: _sort_key(row[position], kind), reverse=is_descending)
        rows = rows[: statement.limit]
        if statement.columns is None:
            return rows
        chosen = [positions[name] for name, _ in statement.columns]
        return [tuple(row[position] for position in chosen) for row in rows]

    def _function(self, call: FunctionCall) -> Function:
        """Return the function of a call, or raise SqlError."""
        function = self._functions.find(call.name, len(call.arguments))
        if function is None:
            raise _no_function(call)
        return function

    async def _call(self, call: FunctionCall, arguments: tuple[Any, ...]) -> Sequence[Row]:
        function = self._function(call)
        given = [
            _value(argument, oid, arguments)
            for argument, oid in zip(call.arguments, function.argument_types, strict=False)
        ]
        if not all(map(values.has_type, given, function.argument_types)):
            raise _no_function(call)
        return await function.run(*given)


def _no_function(call: FunctionCall) -> SqlError:
    types = ", ".join(map(_type_name, call.arguments))
    return SqlError("42883", f"function {call.name}({types}) does not exist", SUPPORTED_HINT)


def _type_name(expression: Any) -> str:
    """Return the type of an argument as in PostgreSQL's error message for an unknown function."""
    if expression.cast is not None:
        return TYPES[_find_type(expression.cast)].name
    if isinstance(expression, ArrayLiteral):
        return f"{_type_name(expression.items[0])}[]" if expression.items else "unknown"
    if isinstance(expression, Constant) and isinstance(expression.value, bool):
        return "boolean"
    if isinstance(expression, Constant) and isinstance(expression.value, int):
        return "integer" if -(2**31) <= expression.value < 2**31 else "bigint"
    return "unknown"


def _sort_key(cell: Any, oid: int) -> tuple[bool, Any]:
    """Return the sort key of a cell; as in PostgreSQL, NULL is last."""
    if cell is None:
        return True, ""
    if oid in values.INTEGERS:
        return False, cell if isinstance(cell, int) else values.integer(str(cell))
    return False, str(cell).encode(errors="replace")


def _find_type(name: str) -> int:
    kind = BY_NAME.get(name)
    if kind is None:
        raise SqlError("42704", f'type "{name}" does not exist')
    return kind.oid


def _value(expression: Any, oid: int, arguments: tuple[Any, ...]) -> Any:
    """Return the value of an argument, converted to this type, or raise SqlError."""
    if isinstance(expression, Parameter):
        value = arguments[expression.number - 1]
    elif isinstance(expression, ArrayLiteral):
        value = [_value(item, UNKNOWN, arguments) for item in expression.items]
    elif isinstance(expression, Constant):
        value = expression.value
    else:
        raise SqlError("0A000", "function calls are not supported as arguments")
    if isinstance(value, str) and oid not in {TEXT, UNKNOWN}:
        return values.from_text(value, oid)
    if isinstance(value, int) and oid in values.INTEGERS:
        return values.in_range(value, oid)
    return value
