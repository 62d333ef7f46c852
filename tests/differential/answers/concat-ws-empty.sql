SELECT concat_ws(';', '', 'a', NULL, '', 'b', ''), concat_ws(';', '', ''), concat_ws(';', NULL, 'a'), concat_ws(';', x'', 1), concat_ws(NULL, ''), concat('', 'a', NULL)
--> [[";a;;b;", ";", "a", ";1", null, "a"]]
