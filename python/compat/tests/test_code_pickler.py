"""Pickles the function `step` of a program in one process, and calls it in another."""

import os
import subprocess
import sys
import textwrap
import unittest
from pathlib import Path

PACKAGES = Path(__file__).resolve().parent.parent
PRELUDE = """
import abc, dataclasses, multiprocessing, sys, threading, typing, xml
from pyflink._job.freezing import frozen
from pyflink._runtime import pickling
"""
DUMP_PROGRAM = "sys.stdout.buffer.write(pickling.dump_program(frozen({'step': step})))"
DUMP_CODE = "sys.stdout.buffer.write(pickling.dump_code(step))"
CALL = "print(pickling.load_program(sys.stdin.buffer.read())[0]['step'](1), end='')"


def output_of(source, last_line, given=b""):
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(PACKAGES), str(PACKAGES.parent)])}
    program = "\n".join([PRELUDE, textwrap.dedent(source), last_line])
    return subprocess.check_output([sys.executable, "-B", "-c", program], input=given, env=environment)


def result_of(source):
    return output_of("", CALL, output_of(source, DUMP_PROGRAM)).decode()


class CodePicklerTest(unittest.TestCase):
    def test_a_dataclass_may_refer_to_itself_and_takes_no_globals_along(self):
        source = """
            PASSWORD = "sesame"
            LOCK = threading.Lock()

            @dataclasses.dataclass
            class Stop(abc.ABC):
                place: Unimported
                following: Stop | None = None

            def step(number):
                return Stop(number, Stop(2))
        """
        self.assertEqual(result_of(source), "Stop(place=1, following=Stop(place=2, following=None))")
        self.assertNotIn(b"sesame", output_of(source, DUMP_PROGRAM))

    def test_an_annotation_that_cannot_be_evaluated_leaves_the_others_as_they_are(self):
        for annotation in ("Unimported", "xml.dom.minidom.Document", "multiprocessing.Queue[int]"):
            source = f"""
                def annotated(first: int, second: {annotation}): ...

                def step(number):
                    return annotated.__annotations__["first"]
            """
            with self.subTest(annotation):
                self.assertEqual(result_of(source), "<class 'int'>")

    def test_a_quoted_name_may_be_in_a_union(self):
        self.assertEqual(result_of("def step(number: 'Unimported' | None): return number"), "1")

    def test_a_class_keeps_its_annotations(self):
        for base in ("object", "typing.NamedTuple", "typing.TypedDict"):
            source = f"""
                class Report({base}):
                    speed: float

                def step(number):
                    return Report.__annotations__["speed"](number)
            """
            with self.subTest(base):
                self.assertEqual(result_of(source), "1.0")

    def test_an_annotation_may_name_an_alias_of_the_program(self):
        self.assertEqual(result_of("type Tree = int | list[Tree]\ndef step(tree: Tree): return tree"), "1")

    def test_a_class_may_name_the_declared_types_of_the_program(self):
        source = """
            Plate = typing.NewType("Plate", str)
            Parameters = typing.ParamSpec("Parameters")
            Columns = typing.TypeVarTuple("Columns")

            class Truck:
                plate: Plate
                callback: typing.Callable[Parameters, int]
                row: tuple[*Columns]

            def step(number):
                return Truck.__annotations__["plate"] is Plate, Plate.__supertype__
        """
        self.assertEqual(result_of(source), "(True, <class 'str'>)")

    def test_a_function_may_have_type_parameters(self):
        source = "def step[**P, *Ts](number, call: typing.Callable[P, tuple[*Ts]] = None): return number"
        self.assertEqual(result_of(source), "1")

    def test_a_forward_reference_keeps_its_module(self):
        source = """
            class Payment:
                price: typing.ForwardRef("Decimal", module="decimal")

            def step(number):
                import decimal
                return repr(typing.get_type_hints(Payment)["price"](number))
        """
        self.assertEqual(result_of(source), "Decimal('1')")

    def test_a_class_has_the_same_bytes_in_each_run(self):
        source = "class Limit: most = 5\nstep = Limit()"
        self.assertEqual(output_of(source, DUMP_CODE), output_of(source, DUMP_CODE))

    def test_a_function_may_use_a_lazy_import(self):
        keyword = "lazy " if sys.version_info >= (3, 15) else ""
        source = f"""
            {keyword}import fractions
            {keyword}from statistics import mean

            def step(number):
                return mean([fractions.Fraction(number, 2), 1])
        """
        self.assertEqual(result_of(source), "3/4")


if __name__ == "__main__":
    unittest.main()
