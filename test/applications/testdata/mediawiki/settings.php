<?php
require __DIR__ . '/LocalSettings.php'; // written by the installer

// The settings that docs/applications.md recommends.
$wgMainCacheType = CACHE_ACCEL;
$wgCacheDirectory = __DIR__ . '/cache';
$wgJobRunRate = 0;

$wgShowExceptionDetails = true;
$wgUploadDirectory = __DIR__ . '/images';
$wgDebugLogGroups = [ 'exception' => 'php://stderr' ];
$wgDBerrorLog = 'php://stderr';
