"""Parse the SQL statements that programs with go-session-lock send.

The grammar:

    statement  = SELECT item {, item}
               | SELECT ( [alias.]* | count(*) | column {, column} ) FROM call [[AS] alias]
                 [ORDER BY column [ASC | DESC] {, …}] [LIMIT number]
               | SHOW name | SET … | RESET … | BEGIN | COMMIT | ROLLBACK | SAVEPOINT … | DISCARD …
               | DEALLOCATE … | CLOSE … | UNLISTEN … | LISTEN …
    item       = expression [[AS] label]
    expression = ( call | constant | $n | ARRAY[expression, …] | CAST(expression AS type) ) {::type}
    call       = [schema.]name ( [expression {, expression}] )
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, TypeAlias, TypeVar

from coterie.fronts.postgres.errors import SqlError

T = TypeVar("T")

SUPPORTED_HINT: Final = (
    "Coterie is not a database. It supports SELECT start_session(), SELECT bump_session($1), "
    "SELECT end_session($1), SELECT * FROM get_work($1, $2), SELECT finish_tasks($1) and "
    "SELECT add_tasks($1, $2)."
)

_DEPTH_MAX: Final = 8
TOKENS_MAX: Final = 50_000
"""Maximum number of tokens in a text. Parsing them blocks the node for some tenths of a second."""


class Parameter(NamedTuple):
    """A parameter; `$1` is number 1. `cast` is the name of a type."""

    number: int
    cast: str | None = None


class Constant(NamedTuple):
    """A constant."""

    value: int | str | bool | None
    cast: str | None = None


class ArrayLiteral(NamedTuple):
    """`ARRAY[…]`."""

    items: tuple[Expression, ...]
    cast: str | None = None


class FunctionCall(NamedTuple):
    """A function call; the name is in lower case unless it was quoted."""

    name: str
    arguments: tuple[Expression, ...] = ()
    cast: str | None = None


Expression: TypeAlias = Parameter | Constant | ArrayLiteral | FunctionCall


class SelectItem(NamedTuple):
    """One column of a SELECT without FROM."""

    expression: Expression
    label: str


class Select(NamedTuple):
    """A SELECT without FROM."""

    items: tuple[SelectItem, ...]


class From(NamedTuple):
    """A SELECT from a function.

    Attributes:
        columns: name and label of each column; None for all.
        order: columns of ORDER BY, and whether they are descending.
        counted_as: the label of `count(*)`, if only the number of rows is selected.
    """

    call: FunctionCall
    columns: tuple[tuple[str, str], ...] | None
    order: tuple[tuple[str, bool], ...] = ()
    limit: int | None = None
    counted_as: str | None = None


class Show(NamedTuple):
    """Show a setting."""

    name: str


class Control(NamedTuple):
    """A statement for transactions or settings; `tag` is its command tag, such as DISCARD ALL."""

    tag: str
    words: tuple[str, ...] = ()


Statement: TypeAlias = Select | From | Show | Control


class _Token(NamedTuple):
    kind: str
    text: str
    at: int


_TOKEN = re.compile(
    r"""
      (?P<space>   \s++ | --[^\n]*+ | /\*.*?\*/ )
    | (?P<escaped> [eE]'(?:[^'\\]++|\\.|'')*+' )
    | (?P<string>  '(?:[^']++|'')*+' )
    | (?P<quoted>  "(?:[^"]++|"")++" )
    | (?P<param>   \$[0-9]{1,5}(?![0-9]) )
    | (?P<number>  [0-9]{1,40}(?![0-9.\w]) )
    | (?P<word>    [^\W\d][\w$]* )
    | (?P<op>      :: | [(),;.*=\[\]+-] )
    """,
    re.VERBOSE | re.DOTALL,
)
_ESCAPES: Final = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}
_CALLS_WITHOUT_PARENTHESES: Final = {
    "current_user",
    "session_user",
    "user",
    "current_schema",
    "current_catalog",
    "current_role",
    "current_timestamp",
}
_TRANSACTION: Final = {
    "begin": "BEGIN",
    "start": "START TRANSACTION",
    "commit": "COMMIT",
    "end": "COMMIT",
    "rollback": "ROLLBACK",
    "abort": "ROLLBACK",
    "savepoint": "SAVEPOINT",
    "release": "RELEASE",
}
_SETTINGS: Final = {
    "set": "SET",
    "reset": "RESET",
    "discard": "DISCARD",
    "deallocate": "DEALLOCATE",
    "close": "CLOSE CURSOR",
    "unlisten": "UNLISTEN",
    "listen": "LISTEN",
}


_SHOW_ALIASES: Final = {
    "time zone": "timezone",
    "transaction isolation level": "transaction_isolation",
}


def parse(text: str) -> list[Statement]:
    """Return the statements in a text.

    Raises:
        SqlError: one of them is not supported.
    """
    statements: list[Statement] = []
    tokens: list[_Token] = []
    for token in (*_tokens(text), _Token("op", ";", len(text))):
        if token.kind == "op" and token.text == ";":
            if tokens:
                statements.append(_Parser(tokens, token.at).statement())
            tokens = []
        else:
            tokens.append(token)
    return statements


def _tokens(text: str) -> Iterator[_Token]:
    at, left = 0, TOKENS_MAX
    while at < len(text):
        if left == 0:
            raise SqlError(
                "54001",
                f"the statement is too complex; use at most {TOKENS_MAX} tokens",
                "Pass arrays as parameters.",
            )
        left -= 1
        found = _TOKEN.match(text, at)
        if found is None:
            raise _syntax_error_near(text[at : at + 20], at)
        kind, raw = str(found.lastgroup), found[0]
        if kind == "string":
            yield _Token("string", raw[1:-1].replace("''", "'"), at)
        elif kind == "escaped":
            yield _Token("string", _unescaped(raw[2:-1]), at)
        elif kind == "quoted":
            yield _Token("quoted", raw[1:-1].replace('""', '"'), at)
        elif kind != "space":
            yield _Token(kind, raw, at)
        at = found.end()


def _unescaped(raw: str) -> str:
    return re.sub(
        r"\\(.)|''",
        lambda found: "'" if found[1] is None else _ESCAPES.get(found[1], found[1]),
        raw,
        flags=re.DOTALL,
    )


class _Parser:
    """Parses one statement; `end` is its end in the text."""

    def __init__(self, tokens: list[_Token], end: int):
        self._tokens = tokens
        self._end = end
        self._at = 0
        self._depth = 0

    def statement(self) -> Statement:
        verb = self._take("word").text.lower()
        if verb == "select":
            return self._select()
        if verb == "show":
            return self._show()
        if verb in _TRANSACTION or verb in _SETTINGS:
            return self._control(verb, tuple(map(_word_of, self._tokens[self._at :])))
        raise SqlError("0A000", f"{verb.upper()} is not supported", SUPPORTED_HINT)

    def _control(self, verb: str, rest: tuple[str, ...]) -> Control:
        if verb == "rollback" and "to" in rest:
            return Control("ROLLBACK", ("to",))
        if verb == "discard" and rest:
            return Control(f"DISCARD {rest[0].upper()}", rest)
        if verb == "close" and rest == ("all",):
            return Control("CLOSE CURSOR ALL", rest)
        if verb == "deallocate":
            names = tuple(word for word in rest if word != "prepare")
            return Control("DEALLOCATE ALL" if names == ("all",) else "DEALLOCATE", names)
        return Control(_TRANSACTION.get(verb) or _SETTINGS[verb], rest)

    def _show(self) -> Show:
        words = [token.text.lower() for token in self._tokens[self._at :]]
        if not words:
            raise self._syntax_error()
        name = " ".join(words).replace(" . ", ".")
        return Show(_SHOW_ALIASES.get(name, name))

    def _select(self) -> Select | From:
        if self._accept("*"):
            self._expect_word("from")
            return self._from(None)
        first = self._at
        if self._is_name():
            self._at += 1
            if self._accept(".") and self._accept("*"):
                self._expect_word("from")
                return self._from(None)
            self._at = first
            if (label := self._count()) is not None:
                return self._from(None)._replace(counted_as=label)
            self._at = first
        named = self._columns()
        if named is not None:
            return self._from(named)
        self._at = first
        items = self._separated(self._item)
        self._finish()
        return Select(items)

    def _columns(self) -> tuple[tuple[str, str], ...] | None:
        """Parse `column, … FROM`; return None if there is something else."""
        columns = []
        while True:
            if not self._is_name():
                return None
            name = self._name()
            while self._accept("."):
                if not self._is_name():
                    return None
                name = self._name()
            columns.append((name, self._label() or name))
            if not self._accept(","):
                return tuple(columns) if self._accept_word("from") else None

    def _from(self, columns: tuple[tuple[str, str], ...] | None) -> From:
        call = self._expression()
        if not isinstance(call, FunctionCall):
            raise self._syntax_error()
        if self._peek_word() not in {"order", "limit"}:
            self._label()
        order: tuple[tuple[str, bool], ...] = ()
        if self._accept_word("order"):
            self._expect_word("by")
            order = self._separated(self._order_item)
        limit = int(self._take("number").text) if self._accept_word("limit") else None
        self._finish()
        return From(call, columns, order, limit)

    def _count(self) -> str | None:
        """Parse `count(*) FROM`, and return its label; None if there is something else."""
        if self._name() != "count" or not (self._accept("(") and self._accept("*")):
            return None
        self._expect(")")
        label = self._label() or "count"
        self._expect_word("from")
        return label

    def _order_item(self) -> tuple[str, bool]:
        """Parse a column of ORDER BY; return its name, and whether it is descending."""
        name = self._last_name()
        return name, not self._accept_word("asc") and self._accept_word("desc")

    def _item(self) -> SelectItem:
        expression = self._expression()
        label = self._label()
        if label is None:
            label = expression.name if isinstance(expression, FunctionCall) else "?column?"
        return SelectItem(expression, label)

    def _label(self) -> str | None:
        if self._accept_word("as") or (self._is_name() and self._peek_word() != "from"):
            return self._name()
        return None

    def _expression(self) -> Expression:
        self._depth += 1
        if self._depth > _DEPTH_MAX:
            raise SqlError("54001", "the statement is nested too deeply", SUPPORTED_HINT)
        expression = self._primary()
        while self._accept("::"):
            expression = _cast(expression, self._type())
        self._depth -= 1
        return expression

    def _primary(self) -> Expression:
        if self._accept("("):
            inside = self._expression()
            self._expect(")")
            return inside
        if self._accept("-"):
            return Constant(-int(self._take("number").text))
        self._accept("+")
        if self._is_name():
            return self._name_expression()
        token = self._take("number", "string", "param")
        if token.kind == "number":
            return Constant(int(token.text))
        if token.kind == "string":
            return Constant(token.text)
        number = int(token.text[1:])
        if number == 0:
            raise SqlError("42P02", "there is no parameter $0", SUPPORTED_HINT)
        return Parameter(number)

    def _name_expression(self) -> Expression:
        is_quoted = self._peek_word() is None
        name = self._name()
        while self._accept("."):
            name, is_quoted = self._name(), True
        if not is_quoted:
            if name in {"null", "true", "false"}:
                return Constant({"null": None, "true": True, "false": False}[name])
            if name == "array" and self._accept("["):
                return ArrayLiteral(self._list("]"))
            if name == "cast" and self._accept("("):
                inside = self._expression()
                self._expect_word("as")
                cast = _cast(inside, self._type())
                self._expect(")")
                return cast
        if self._accept("("):
            return FunctionCall(name, self._list(")"))
        if name in _CALLS_WITHOUT_PARENTHESES:
            return FunctionCall(name)
        raise SqlError("42703", f'column "{name}" does not exist', SUPPORTED_HINT)

    def _list(self, end: str) -> tuple[Expression, ...]:
        if self._accept(end):
            return ()
        items = self._separated(self._expression)
        self._expect(end)
        return items

    def _separated(self, parse: Callable[[], T]) -> tuple[T, ...]:
        """Parse one or more items with commas between them."""
        items = [parse()]
        while self._accept(","):
            items.append(parse())
        return tuple(items)

    def _type(self) -> str:
        name = self._last_name()
        if name == "character" and self._accept_word("varying"):
            name = "character varying"
        if self._accept("("):
            self._take("number")
            self._expect(")")
        if self._accept("["):
            self._expect("]")
            return f"{name}[]"
        return name

    # Tokens.

    def _peek(self) -> _Token | None:
        return self._tokens[self._at] if self._at < len(self._tokens) else None

    def _peek_word(self) -> str | None:
        token = self._peek()
        return token.text.lower() if token is not None and token.kind == "word" else None

    def _is_name(self) -> bool:
        token = self._peek()
        return token is not None and token.kind in {"word", "quoted"}

    def _take(self, *kinds: str) -> _Token:
        token = self._peek()
        if token is None or token.kind not in kinds:
            raise self._syntax_error()
        self._at += 1
        return token

    def _accept(self, op: str) -> bool:
        token = self._peek()
        if token is None or token.kind != "op" or token.text != op:
            return False
        self._at += 1
        return True

    def _expect(self, op: str) -> None:
        if not self._accept(op):
            raise self._syntax_error()

    def _accept_word(self, word: str) -> bool:
        if self._peek_word() != word:
            return False
        self._at += 1
        return True

    def _expect_word(self, word: str) -> None:
        if not self._accept_word(word):
            raise self._syntax_error()

    def _name(self) -> str:
        return _word_of(self._take("word", "quoted"))

    def _last_name(self) -> str:
        """Parse a qualified name, such as `schema.name`, and return its last part."""
        name = self._name()
        while self._accept("."):
            name = self._name()
        return name

    def _finish(self) -> None:
        if self._peek() is not None:
            raise self._syntax_error()

    def _syntax_error(self) -> SqlError:
        token = self._peek()
        if token is None:
            text = f"syntax error at end of input, character {self._end + 1}"
            return SqlError("42601", text, SUPPORTED_HINT)
        return _syntax_error_near(token.text[:40], token.at)


def _syntax_error_near(text: str, at: int) -> SqlError:
    return SqlError(
        "42601", f'syntax error at or near "{text}", character {at + 1}', SUPPORTED_HINT
    )


def _word_of(token: _Token) -> str:
    """Return the text of a token, in lower case unless it was quoted."""
    return token.text if token.kind in {"string", "quoted"} else token.text.lower()


def _cast(expression: Expression, to: str) -> Expression:
    # The innermost cast determines how the value is parsed.
    return expression if expression.cast is not None else expression._replace(cast=to)
