<?php
// Uses Symfony's locks and tagged cache. Each argument is the port of one pod.

require 'Symfony/Component/Lock/autoload.php';
require 'Symfony/Component/Cache/autoload.php';

use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;
use Symfony\Component\Lock\LockFactory;
use Symfony\Component\Lock\Store\RedisStore;

$pods = array_map(fn ($port) => RedisTagAwareAdapter::createConnection("redis://127.0.0.1:$port"), array_slice($argv, 1));
[$a, $b, $c] = array_map(fn ($pod) => (new LockFactory(new RedisStore($pod)))->createLock('report'), $pods);
$results = [$a->acquire(), $b->acquire(), $b->acquireRead(), $a->isAcquired()];
$a->refresh();
$a->release();
array_push($results, $b->acquireRead(), $c->acquireRead(), $a->acquire());
$b->release();
$c->release();
$results[] = $a->acquire();

$caches = array_map(fn ($pod) => new RedisTagAwareAdapter($pod), $pods);
for ($number = 0; $number < 100; $number++) {
    $caches[0]->save($caches[0]->getItem("item$number")->set($number)->tag($number % 2 ? 'odd' : 'even'));
}
array_push($results, $caches[1]->invalidateTags(['odd']), $caches[2]->hasItem('item1'), $caches[2]->hasItem('item2'));
echo json_encode($results);
