-- Fault: With the flag `#`, `printf` does not count `0x` toward a width that it fills with zeros, and keeps the sign of `-0.00`.
-- Way round: Put the `0x` into the format, and call `round` first.
SELECT printf('%#06x', 255), printf('%#.2f', -0.001)
--> [["0x0000ff", "-0.00"]]
--sqlite> [["0x00ff", "0.00"]]
SELECT printf('0x%04x', 255), printf('%.2f', round(-0.001, 2))
--> [["0x00ff", "0.00"]]
