import unittest

import names

PAGE = """# tool
  -v, --v <LEVEL>
          Like --other
      --gone <VALUE>
          Not supported: no reason
## tool run
      --new  Renamed [aliases: --old, --older]
"""


class Names(unittest.TestCase):
    def test_flags_belong_to_their_command_and_refused_ones_do_not_count(self):
        expected = {"tool", "tool -v", "tool --v", "tool run", "tool run --new", "tool run --old", "tool run --older"}
        self.assertEqual(names.flags(PAGE), expected)

    def test_a_metric_that_only_a_test_names_does_not_count(self):
        source = 'r.register("sync_errors", "Failed syncs");\n#[cfg(test)]\nmod tests { "old_name" }'
        self.assertEqual(names.literals(source), {"sync_errors"})
