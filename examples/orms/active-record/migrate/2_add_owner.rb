class AddOwner < ActiveRecord::Migration[6.1]
  def change
    rename_column :accounts, :name, :owner
    add_index :accounts, :owner, unique: true
    add_column :entries, :created_at, :datetime, precision: 6
  end
end
