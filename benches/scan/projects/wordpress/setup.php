<?php
// Installs WordPress in DATABASE_URL, with an application password for the administrator.
define('WP_INSTALLING', true);
$_SERVER['HTTP_HOST'] = 'blog.example';

// WordPress lets a site replace this function, which sends a mail.
function wp_new_blog_notification() {}

require __DIR__ . '/usr/share/wordpress/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';

$admin = wp_install('Blog', 'admin', 'admin@example.com', false, '', 'password')['user_id'];
$wp_rewrite->set_permalink_structure('/%postname%/');
$wp_rewrite->flush_rules(false);

add_filter('random_password', fn () => 'benchmark');
WP_Application_Passwords::create_new_application_password($admin, ['name' => 'Benchmark']);
