class CreateLedger < ActiveRecord::Migration[6.1]
  def change
    is_mysql = connection.adapter_name == "Mysql2"
    reversible do |direction|
      direction.up { execute "CREATE TYPE kind AS ENUM ('credit', 'debit')" unless is_mysql }
      direction.down { execute "DROP TYPE kind" unless is_mysql }
    end
    create_table :accounts do |t|
      t.string :name, null: false
      t.decimal :balance, precision: 12, scale: 2, null: false, default: 0
      t.timestamps
    end
    create_table :entries, id: is_mysql ? :string : :uuid do |t|
      t.references :account, null: false, foreign_key: { on_delete: :cascade }
      t.column :kind, is_mysql ? "enum('credit', 'debit')" : "kind", null: false
      t.decimal :amount, precision: 12, scale: 2, null: false
    end
  end
end
