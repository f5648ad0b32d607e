"""The program that runs a site's query and writes its rows to a file. Start with `export`.

Rows from every database are first converted to one CSV dialect. The digest covers these lines, whatever the output
format.

main           entry point: enforces the timeout, and reports the outcome
export         the pipeline from query to file
connection     connects, and explains the database's errors
error_codes    distinguishes an outage from a rejected login
query_rows     reads from any database through SQLAlchemy
postgres_rows  reads from PostgreSQL with the much faster COPY
mysql_rows     reads from MariaDB and MySQL, with their query timeout
parquet_sink   turns the lines into typed columns
"""
