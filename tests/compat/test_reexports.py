import unittest

import reexports


def item(number, inner):
    return {"id": number, "crate_id": 0, "visibility": "public", "span": {"begin": [1, 1]}, "inner": inner}


class Inline(unittest.TestCase):
    def test_a_moved_struct_is_found_with_its_fields(self):
        path = {"kind": "struct", "path": ["lower", "Api"]}
        upper = {
            "index": {"1": item(1, {"use": {"id": 2}}), "3": item(3, {"use": {"id": 4}})},
            "paths": {"2": {**path, "crate_id": 1}, "4": {"kind": "enum", "path": ["std", "E"], "crate_id": 2}},
            "external_crates": {},
        }
        lower = {
            "index": {"1": item(1, {"struct": {"fields": [2]}}), "2": item(2, {"struct_field": {}})},
            "paths": {"1": {**path, "crate_id": 0}},
            "external_crates": {},
        }
        reexports.inline(upper, {"lower": lower}.get)
        index = upper["index"]
        moved = index[str(index["1"]["inner"]["use"]["id"])]
        self.assertEqual((moved["crate_id"], moved["span"]), (0, {"begin": [1, 1]}))
        self.assertIn("struct_field", index[str(moved["inner"]["struct"]["fields"][0])]["inner"])
        self.assertEqual(index["3"]["inner"]["use"]["id"], 4)
