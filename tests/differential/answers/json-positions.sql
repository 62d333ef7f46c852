SELECT '[4,5]' ->> 4294967297, '[4,5]' ->> '$[#-4294967297]', '[4,5]' ->> '$[18446744073709551616]', '[4,5]' ->> '$[000000000001]'
--> [[null, null, null, 5]]
SELECT json_remove('[4,5]', '$[4294967296]'), json_set('{}', '$.a[4294967296]', 1)
--> [["[4,5]", "{}"]]
SELECT json(jsonb_insert(x'fb00000000000000021334', '$[#]', 5))
--> [["[4,5]"]]
SELECT json_error_position('{"a":1} x'), json_error_position('[1]]'), json_error_position('[1] ')
--> [[9, 4, 0]]
