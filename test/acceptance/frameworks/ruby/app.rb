# Test application for ActiveRecord. It prints its query results.
require "active_record"

THREADS = 4

class Author < ActiveRecord::Base
  has_many :books
end

class Book < ActiveRecord::Base
  belongs_to :author, optional: true
end

def say(what, answer) = puts("#{what}: #{answer.inspect}")

def migrations = ActiveRecord::MigrationContext.new(File.join(__dir__, "migrate"), ActiveRecord::SchemaMigration)

# Simulates a web server thread.
def work(n, started)
  25.times do |i|
    Book.transaction do
      Book.where(id: 10 + n).update_all("stock = stock + 1")
      Book.where(id: 10).update_all("stock = stock + 1")
    end
    title = Book.find(10 + n).title
    raise "book #{10 + n} is #{title}" unless title == "book #{9 + n}"
    started << n if i.zero?
  end
ensure
  ActiveRecord::Base.connection_pool.release_connection
end

ActiveRecord::Base.establish_connection(adapter: "postgresql", pool: THREADS + 1)
ActiveRecord::Migration.verbose = false
# A migration holds a session-level advisory lock.
say "migrated", migrations.migrate(1).map(&:version)
say "tables", ActiveRecord::Base.connection.tables.sort
say "columns", Book.columns.map { |c| [c.name, c.sql_type, c.default, c.null] }

ann = Author.create!(name: "Ann")
Book.insert_all!(Array.new(500) { |i| { title: "book #{i}", stock: i, extra: { i: i }, author_id: ann.id } })
say "sums", Book.group(:author_id).pluck(Arel.sql("count(*), sum(stock)"))
say "joined", Book.includes(:author).references(:author).find_by("extra @> ?", { i: 7 }.to_json).author.name
Book.transaction do
  Book.lock.find(1).update!(stock: 7)
  begin
    Book.transaction(requires_new: true) { Book.create!(title: "book 2") }
  rescue ActiveRecord::RecordNotUnique => e
    say "duplicate in a savepoint", [e.cause.class, e.message]
  end
  say "in the transaction", Book.find(1).stock
end
Book.transaction do
  Book.delete_all
  raise ActiveRecord::Rollback
end
Book.transaction(isolation: :repeatable_read) do
  say "isolation", ActiveRecord::Base.connection.select_value("SHOW transaction_isolation")
end
say "upsert", Book.upsert({ title: "book 3", stock: 1 }, unique_by: :title, returning: %w[id stock]).rows
say "batches", Book.find_each(batch_size: 100).sum(&:stock)
say "locked", ActiveRecord::Base.connection.get_advisory_lock(42)
say "unlocked", ActiveRecord::Base.connection.release_advisory_lock(42)

# Alter the table while all threads are running queries.
started = Queue.new
threads = Array.new(THREADS) { |n| Thread.new { work(n + 1, started) } }
threads.each(&:report_on_exception) && THREADS.times { started.pop }
say "migrated", migrations.migrate.map(&:version)
threads.each(&:join)
Book.reset_column_information
say "after all", Book.where(id: 10..14).order(:id).map(&:attributes)
say "migrated back", migrations.migrate(0).map(&:version)
ActiveRecord::Base.connection_pool.disconnect!
