<?php
// Takes the place of Debian's configuration, which reads /etc/wordpress.
$database = parse_url(getenv('DATABASE_URL'));
define('DB_NAME', substr($database['path'], 1));
define('DB_USER', $database['user']);
define('DB_PASSWORD', $database['pass'] ?? '');
define('DB_HOST', "{$database['host']}:{$database['port']}");
define('DB_CHARSET', 'utf8mb4');
define('DB_COLLATE', '');
define('WP_HOME', 'http://blog.example');
define('WP_SITEURL', WP_HOME);

// Application passwords otherwise need HTTPS.
define('WP_ENVIRONMENT_TYPE', 'local');

// The site cannot call itself at its address, or look for updates.
define('DISABLE_WP_CRON', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);

$table_prefix = 'wp_';
defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
