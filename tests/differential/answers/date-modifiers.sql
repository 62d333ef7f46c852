SELECT date('2025-01-31', '+1 month', 'floor'), date('2025-01-31', '+1 month', 'start of day', 'floor'), date('2025-01-31', '+0000-01-00 01:00', 'floor')
--> [["2025-02-28", "2025-02-28", "2025-02-28"]]
SELECT date('2025-01-31', '+1 month', column1, 'floor') FROM (VALUES ('floor'), ('Start Of Month'), ('start of year'), ('weekday 5'), ('+01:00'))
--> [["2025-02-28"], ["2025-03-01"], ["2025-01-01"], ["2025-03-07"], ["2025-03-03"]]
SELECT substr(datetime('2025-05-05 10:00:07.125', 'subsec', 'utc'), 18), substr(datetime('2025-05-05 10:00:07.125', 'utc'), 18)
--> [["07.125", "07"]]
SELECT datetime('2025-05-05 10:00+00:00', 'utc'), datetime('2025-05-05 10:00-00:00', 'utc')
--> [["2025-05-05 10:00:00", "2025-05-05 10:00:00"]]
SELECT date('9999-01-01', '+900 days', 'localtime'), date('9999-01-01', '+900 days', 'utc'), date('9999-01-01', '+9 years', 'utc')
--> [[null, null, null]]
