-- Fault: JSON5 is refused if a label without quotes is a word such as `null`, `true` or `inf`, alone or before an underscore.
-- Way round: Put the label in quotes.
SELECT json('{null_count:1}')
--> error: malformed JSON
--sqlite> [["{\"null_count\":1}"]]
SELECT json('{"null_count":1}')
--> [["{\"null_count\":1}"]]
