# libpq takes the server and the role from the environment.
production:
  adapter: postgresql
  database: redmine
