"""Renders the types and signatures of rustdoc's JSON as Rust, without parameter names."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]


def tagged(value: Json | str) -> tuple[str, Any]:
    """The variant and content of a Rust enum as serde writes it."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Renderer:
    #: The name to print for the type or trait with this rustdoc id.
    name_of: Callable[[int], str]
    #: What `Self` stands for, so that `-> Self` and `-> Config` are the same signature.
    self_type: str = "Self"

    def type(self, value: Json | str) -> str:
        kind, inner = tagged(value)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic" | "primitive":
                return self.self_type if inner == "Self" else str(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' if len(inner) == 1 else ''})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = sorted(self.path(each["trait"]) for each in inner["traits"])
                return "dyn " + " + ".join(traits + ([inner["lifetime"]] if inner["lifetime"] else []))
            case "function_pointer":
                return f"fn{self.call([each for _, each in inner['sig']['inputs']], inner['sig']['output'])}"
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}{self.arguments(inner['args'])}"
        raise ValueError(f"rustdoc wrote a kind of type that this check does not know: {kind}")

    def path(self, path: Json) -> str:
        return self.name_of(path["id"]) + self.arguments(path["args"])

    def call(self, inputs: list[Json], output: Json | None) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def arguments(self, arguments: Json | None) -> str:
        if not arguments:
            return ""
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return self.call(inner["inputs"], inner["output"])
        return angled([*map(self.term, inner["args"]), *map(self.constraint, inner["constraints"])])

    def term(self, term: Json) -> str:
        kind, inner = tagged(term)
        return self.type(inner) if kind == "type" else str(inner if kind == "lifetime" else inner["expr"])

    def constraint(self, constraint: Json) -> str:
        kind, inner = tagged(constraint["binding"])
        value = f" = {self.term(inner)}" if kind == "equality" else f": {self.bounds(inner)}"
        return f"{constraint['name']}{value}"

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(sorted(map(self.bound, bounds)))

    def bound(self, bound: Json) -> str:
        kind, inner = tagged(bound)
        if kind == "trait_bound":
            return ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])
        return f"use<{', '.join(tagged(each)[1] for each in inner)}>" if kind == "use" else str(inner)

    def generics(self, generics: Json, with_defaults: bool = True) -> tuple[str, str]:
        """The parameter list and the where clause. All bounds go into the clause, wherever they stand."""
        names, clauses = [], []
        for parameter in generics["params"]:
            name, (kind, inner) = parameter["name"], tagged(parameter["kind"])
            if kind == "const":
                names.append(f"const {name}: {self.type(inner['type'])}")
            elif kind == "lifetime":
                names.append(name)
                clauses += [f"{name}: {longer}" for longer in inner["outlives"]]
            elif not inner["is_synthetic"]:  # `impl Trait` is printed at its parameter
                default = inner["default"] if with_defaults else None
                names.append(name + (f" = {self.type(default)}" if default else ""))
                clauses += [f"{name}: {self.bound(bound)}" for bound in inner["bounds"]]
        for kind, inner in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                clauses += [f"{self.type(inner['type'])}: {self.bound(bound)}" for bound in inner["bounds"]]
            else:
                clauses += [f"{inner['lifetime']}: {longer}" for longer in inner["outlives"]]
        return angled(names), f" where {', '.join(sorted(set(clauses)))}" if clauses else ""

    def function(self, name: str, function: Json) -> str:
        parameters, clause = self.generics(function["generics"])
        inputs = [
            self.type(each).replace(self.self_type, "self", 1) if parameter == "self" else self.type(each)
            for parameter, each in function["sig"]["inputs"]
        ]
        output = f" -> {self.type(function['sig']['output'])}" if function["sig"]["output"] else ""
        qualifiers = "".join(f"{word} " for word in ("async", "unsafe") if function["header"][f"is_{word}"])
        return f"{qualifiers}fn {name}{parameters}({', '.join(inputs)}){output}{clause}"
