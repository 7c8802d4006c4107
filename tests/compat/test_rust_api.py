"""Changes a small library, and checks which changes the API check reports as breaks."""

import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path

import rust_api

RELEASED = """
pub struct Config { pub size: u32 }
#[non_exhaustive] pub struct Options { pub fast: bool }
pub struct Offset(pub u64);
pub enum Mode { Fast, Safe { level: u8 } }
#[non_exhaustive] pub enum Error { Full }
pub trait Store { fn get(&self) -> u8; fn put(&self) {} }
#[derive(Clone)] pub struct Log { id: u8 }
impl Log { pub fn open(config: Config) -> Log { Log { id: config.size as u8 } } }
pub fn id(log: &Log) -> u8 { log.id }
"""
CONFIG = "pub struct Config { pub size: u32 }"
OFFSET = "pub struct Offset(pub u64);"


def document(source, dependency=None):
    """The JSON of the crate `lib`, and of the crate `moved` that it depends on, if given."""
    with tempfile.TemporaryDirectory() as folder:
        rustdoc = [rust_api.HERE / "rustdoc-json", "--edition=2024"]
        env = {**os.environ, "THALWEG_API_JSON": folder}
        if dependency is not None:
            path = Path(folder, "moved.rs")
            path.write_text(dependency)
            rustc = ["rustc", "--edition=2024", "--crate-type=lib", "--emit=metadata", "--out-dir", folder]
            subprocess.run([*rustc, path], check=True)
            subprocess.run([*rustdoc, path], env=env, check=True)
            rustdoc += ["--extern", f"moved={folder}/libmoved.rmeta"]
        Path(folder, "lib.rs").write_text(source)
        subprocess.run([*rustdoc, Path(folder, "lib.rs")], env=env, check=True)
        return [json.loads(path.read_text()) for path in Path(folder).glob("*.json")]


class Changes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.listed = set(rust_api.Api(document(RELEASED), set()).facts())

    def test_planted_bugs_are_not_promised(self):
        planted = "pub mod planted { pub enum Planted { NoSalt } pub fn plant(_: Planted) {} }"
        self.assertEqual(set(rust_api.Api(document(RELEASED + planted), set()).facts()), self.listed)

    def test_a_closed_crate_may_gain_only_hidden_items(self):
        for addition, errors in [
            ("pub struct New;", 1),
            ("impl Log { pub fn new() {} }", 1),
            ("#[doc(hidden)] pub mod new { pub struct New; }", 0),
            ("mod new { pub struct New; } #[doc(hidden)] pub use new::New;", 0),
            ("impl Log { #[doc(hidden)] pub fn new() {} }", 0),
        ]:
            new, shown = rust_api.additions(self.listed, document(RELEASED + addition), ("lib::",))
            self.assertTrue(new)
            self.assertEqual(len(rust_api.must_hide(self.listed, shown)), errors)
            self.assertEqual(bool(shown), bool(errors))

    def breaks(self, old, new):
        self.assertIn(old, RELEASED)
        return rust_api.compare(self.listed, document(RELEASED.replace(old, new)), set())

    def test_a_type_parameter_may_gain_a_default_but_not_lose_or_change_it(self):
        plain, byte, word = (document(f"pub struct Cell<T{it}>(T);") for it in ("", " = u8", " = u16"))
        for old, new, is_break in (plain, byte, False), (byte, plain, True), (byte, word, True):
            listed = set(rust_api.Api(old, set()).facts())
            self.assertEqual(bool(rust_api.compare(listed, new, set())), is_break)

    def test_additions_moves_and_aliases_pass(self):
        for old, new in [
            ("pub fast: bool", "pub fast: bool, pub slow: bool"),
            ("Full", "Full, Empty"),
            ("fn put(&self) {}", "fn put(&self) {} fn delete(&self) {}"),
            ("fn get(&self) -> u8;", "fn get(&self) -> u8 { 0 }"),
            ("(config: Config) -> Log { Log { id: config", "(new: Config) -> Self { Log { id: new"),
            (CONFIG, f"mod inner {{ {CONFIG} }} pub use inner::*;"),
            (CONFIG, "pub struct A { pub size: u32 } #[deprecated] pub type Config = A;"),
            (OFFSET, "pub mod api { pub struct Position(pub u64); } pub use api::Position as Offset;"),
        ]:
            with self.subTest(new):
                self.assertEqual(self.breaks(old, new), [])

    def test_re_exporting_a_foreign_type_does_not_rename_it(self):
        source = "pub fn timeout() -> std::time::Duration { Default::default() }"
        listed = set(rust_api.Api(document(source), set()).facts())
        changed = document(f"{source} pub use std::time::Duration;")
        self.assertEqual(rust_api.compare(listed, changed, set()), [])

    def test_breaks_are_reported(self):
        for old, new, reported in [
            ("pub size: u32", "pub size: u32, pub more: u8", "lib::Config: changed or removed: exhaustive"),
            ("pub size: u32", "pub size: u32, more: u8", "lib::Config: changed or removed: exhaustive"),
            ("pub size: u32", "pub size: u64", "field size: u32"),
            ("Fast,", "Fast, Slow,", "exhaustive Fast | Safe"),
            ("level: u8", "level: u8, more: u8", "exhaustive Safe{level}"),
            ("Full", "Empty", "variant Full"),
            ("fn put(&self) {}", "fn put(&self);", "now requires put"),
            ("pub trait Store", "pub trait Store: Send", "supertraits: none"),
            ("#[derive(Clone)]", "", "impl Clone"),
            ("{ id: u8 }", "{ id: u8, shared: std::rc::Rc<u8> }", "impl Send"),
            ("config: Config", "config: &Config", "fn open(lib::Config) -> lib::Log"),
            ("pub fn id", "fn id", "lib::id: removed"),
            (OFFSET, "pub struct Position(pub u64); pub type Offset = Position;", "constructor"),
        ]:
            with self.subTest(new):
                self.assertIn(reported, "\n".join(self.breaks(old, new)))


class MovesToAnotherCrate(unittest.TestCase):
    RELEASED = """
    pub mod tier {
        pub struct Patient { pub tries: u8 }
        pub enum Claim { Ours, Theirs }
        pub fn catalog() {}
        pub mod catalog {
            pub struct Kept;
            pub fn load(store: &super::Patient) -> u8 { store.tries }
        }
    }
    """
    MOVED = """
    pub mod tier {
        mod store {
            pub struct Retrying { pub tries: u8 }
            pub enum Outcome { Ours, Theirs }
        }
        mod manifest {
            pub mod catalog {
                pub struct Entry;
                pub fn load(store: &crate::tier::Retrying) -> u8 { store.tries }
            }
        }
        pub use manifest::catalog;
        pub use store::*;
        pub fn catalog() {}
    }
    """
    FACADE = """
    pub mod tier {
        pub use moved::tier::*;
        pub use moved::tier::Outcome as Claim;
        pub type Patient = Retrying;
        pub mod catalog {
            pub use moved::tier::catalog::*;
            pub use moved::tier::catalog::Entry as Kept;
        }
    }
    """

    def breaks(self, facade, moved):
        listed = set(rust_api.Api(document(self.RELEASED), set()).facts())
        return rust_api.compare(listed, document(facade, moved), set())

    def test_re_exports_pass(self):
        self.assertEqual(self.breaks(self.FACADE, self.MOVED), [])

    def test_a_change_in_the_other_crate_is_reported_at_the_released_path(self):
        breaks = self.breaks(self.FACADE, self.MOVED.replace("Theirs", "Theirs, Unknown"))
        self.assertEqual(breaks, ["lib::tier::Claim: changed or removed: exhaustive Ours | Theirs"])

    def test_a_shadowed_module_provides_nothing(self):
        breaks = self.breaks(self.FACADE.replace("pub use moved::tier::catalog::*;", ""), self.MOVED)
        self.assertEqual(breaks, ["lib::tier::catalog::load: removed"])
