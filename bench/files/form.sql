-- A page that also saves a form.
{{template "page reads" ""}}
{{template "write.sql"}}
COMMIT;
