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


def document(source):
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "lib.rs").write_text(source)
        command = [rust_api.HERE / "rustdoc-json", "--edition=2024", Path(folder, "lib.rs")]
        subprocess.run(command, env={**os.environ, "THALWEG_API_JSON": folder}, check=True)
        return [json.loads(Path(folder, "lib.json").read_text())]


class Changes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.listed = set(rust_api.Api(document(RELEASED), set()).facts())

    def breaks(self, old, new):
        self.assertIn(old, RELEASED)
        return rust_api.compare(self.listed, document(RELEASED.replace(old, new)), set())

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
