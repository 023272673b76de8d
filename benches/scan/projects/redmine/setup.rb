# Creates Redmine's tables and default data in DATABASE_URL, and an API key for the administrator.
require "/usr/share/redmine/config/environment"

ActiveRecord::Migration.verbose = false
Dir.chdir(Rails.root) { ActiveRecord::Base.connection.migration_context.migrate }
ActiveRecord::Base.descendants.each(&:reset_column_information)
Redmine::DefaultData::Loader.load("en")
Setting.rest_api_enabled = "1"
admin = User.find_by!(login: "admin")
admin.update_column(:must_change_passwd, false)
Token.create!(user: admin, action: "api").update_column(:value, "0123456789" * 4)
