# Migrates with Active Record, dumps the schema as `rails db:migrate` does, and runs a withdrawal.
require "active_record"
require "securerandom"
require "stringio"

class Account < ActiveRecord::Base
  has_many :entries
  validates :owner, uniqueness: { case_sensitive: false }
end

class Entry < ActiveRecord::Base
  belongs_to :account
  enum kind: { credit: "credit", debit: "debit" }
end

def expect(actual, expected)
  raise "expected #{expected.inspect}, got #{actual.inspect}" unless actual == expected
end

ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL").sub(/\Amysql:/, "mysql2:"))
connection = ActiveRecord::Base.connection
migrations = ActiveRecord::MigrationContext.new("#{__dir__}/migrate", connection.schema_migration)
ActiveRecord::Migration.verbose = false
migrations.migrate
schema = ActiveRecord::SchemaDumper.dump(connection, StringIO.new).string
expect schema.scan(/index_accounts_on_owner|add_foreign_key/), %w[index_accounts_on_owner add_foreign_key]

account = Account.create!(owner: "ann", balance: "100.00")
entry = account.with_lock do
  account.update!(balance: account.balance - BigDecimal("12.34"))
  account.entries.create!(id: SecureRandom.uuid, kind: :debit, amount: "12.34")
end

found = Entry.debit.eager_load(:account).find(entry.id)
expect [found.account.balance, found.created_at], [BigDecimal("87.66"), entry.created_at]
expect Entry.where(created_at: ..Time.now).sum(:amount), BigDecimal("12.34")
expect Account.new(owner: "Ann").valid?, false
account.delete
expect Entry.count, 0

migrations.migrate(0)
expect connection.tables.sort, %w[ar_internal_metadata schema_migrations]
