-- A page whose application computes between its statements.
{{template "page reads" "\n\\sleep 10 ms"}}
COMMIT;
