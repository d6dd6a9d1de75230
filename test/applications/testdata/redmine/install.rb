%w[files log public tmp].each { |name| Dir.mkdir(name) }
require '/usr/share/redmine/config/environment'

ActiveRecord::Migration.verbose = false
ActiveRecord::MigrationContext.new(Rails.root.join('db/migrate').to_s, ActiveRecord::SchemaMigration).migrate
ActiveRecord::Base.descendants.reject(&:abstract_class?).each(&:reset_column_information)
Redmine::DefaultData::Loader.load('en')
Setting.notified_events = []

admin = User.find_by!(login: 'admin')
admin.update!(password: ENV.fetch('ADMIN_PASSWORD'), must_change_passwd: false)
project = Project.create!(name: 'Shop', identifier: 'shop')
Issue.create!(project: project, tracker: Tracker.first, author: admin, subject: 'First note')
