<?php
// Uses Laravel's limiter, locks and cache with phpredis. Each argument is the port of one pod.

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Redis/autoload.php';

use Illuminate\Cache\{RateLimiter, RedisStore, Repository};
use Illuminate\Redis\RedisManager;

function connect(string $port, int $database): Repository
{
    $settings = ['default' => ['host' => '127.0.0.1', 'port' => (int) $port, 'database' => $database]];
    return new Repository(new RedisStore(new RedisManager(null, 'phpredis', $settings), 'laravel'));
}

$caches = array_map(fn ($port) => connect($port, 1), array_slice($argv, 1));
$admitted = 0;
for ($attempt = 0; $attempt < 20; $attempt++) {
    $limiter = new RateLimiter($caches[$attempt % 3]);
    if (!$limiter->tooManyAttempts('login', 5)) {
        $limiter->hit('login', 60);
        $admitted++;
    }
    // Increments replicate in the background.
    usleep(200_000);
}

$added = array_map(fn ($cache) => $cache->add('new', 'v', 60), $caches);

$lock = $caches[0]->lock('job', 60);
$locks = [$lock->get(), $caches[1]->lock('job', 60)->get(), $lock->release(), $caches[2]->lock('job', 60)->get()];

connect($argv[1], 0)->put('session', 'ann', 60);
$caches[1]->flush();
echo json_encode([$admitted, $added, $locks, $caches[2]->get('new'), connect($argv[3], 0)->get('session')]), "\n";
