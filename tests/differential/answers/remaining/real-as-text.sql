-- Fault: A real that becomes text or JSON keeps 15 digits, where newer SQLites keep up to 17.
-- Way round: Write `printf('%!.17g', x)`.
SELECT CAST(0.1 + 0.2 AS TEXT), json_array(0.1 + 0.2)
--> [["0.3", "[0.3]"]]
--sqlite> [["0.30000000000000004", "[0.30000000000000004]"]]
SELECT printf('%!.17g', 0.1 + 0.2)
--> [["0.30000000000000004"]]
