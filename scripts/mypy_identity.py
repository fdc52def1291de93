"""A mypy plugin that reports `value is Kind.MEMBER` if the value may be a plain string or number.

A `StrEnum` member equals its string, but is not that object. So `is` is false for what was read
from a file, a database or a message, and mypy accepts it, because the member is a `str`.
"""

from collections.abc import Callable
from functools import lru_cache

from mypy.checker import TypeChecker
from mypy.nodes import ComparisonExpr, Context, Expression, MemberExpr, MypyFile
from mypy.plugin import AttributeContext, Plugin
from mypy.server.subexpr import get_subexpressions
from mypy.types import AnyType, Instance, Type, flatten_nested_unions, get_proper_type

PLAIN = ("builtins.str", "builtins.int")


class IdentityPlugin(Plugin):
    def get_class_attribute_hook(self, fullname: str) -> Callable[[AttributeContext], Type]:  # noqa: ARG002
        """A plugin hears of no comparison, but of each `Class.attribute`."""
        return check_member


def check_member(access: AttributeContext) -> Type:
    member, checker = get_proper_type(access.default_attr_type), access.api
    assert isinstance(checker, TypeChecker)
    if (
        isinstance(member, Instance)
        and member.type.is_enum
        and any(map(member.type.has_base, PLAIN))
        and (other := other_operands(checker.tree).get(access.context))
        and any(map(may_be_plain, flatten_nested_unions([checker.get_expression_type(other)])))
    ):
        checker.fail('This value may be a plain string or number: use "==", not "is"', other)
    return access.default_attr_type


@lru_cache(maxsize=1)
def other_operands(module: MypyFile) -> dict[Context, Expression]:
    """For each operand of `is` and `is not` the other one, unless that is a member, too."""
    return {
        one: other
        for expression in get_subexpressions(module)
        if isinstance(expression, ComparisonExpr)
        for operator, left, right in expression.pairwise()
        if operator in {"is", "is not"}
        for one, other in ((left, right), (right, left))
        if not (isinstance(other, MemberExpr) and other.name.isupper())
    }


def may_be_plain(value: Type) -> bool:
    value = get_proper_type(value)
    if isinstance(value, Instance) and not value.type.is_enum:
        return value.type.fullname == "builtins.object" or any(map(value.type.has_base, PLAIN))
    return isinstance(value, AnyType)


def plugin(_version: str) -> type[Plugin]:
    return IdentityPlugin
