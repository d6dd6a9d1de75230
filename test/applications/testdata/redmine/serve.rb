require '/usr/share/redmine/config/environment'

Rails.logger.reopen($stderr)
Rails.logger.level = :warn
Rack::Handler::WEBrick.run(Rails.application, Host: '127.0.0.1', Port: ARGV.fetch(0))
