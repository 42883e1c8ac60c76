"""A pass-through FUSE file system with aliases. Usage: aliasing_fs.py BACKING MOUNT_POINT RULE...

Lookups always disregard the Unicode form. The rules are:
  case       lookups also disregard case, as on APFS
  decompose  new names are stored in NFD, as on HFS+
  invisible  lookups also disregard soft hyphens, as in a case-insensitive directory of ext4
  dots       trailing dots are dropped, as on FAT32

Each listing appends its path to BACKING.listings. If BACKING.kill exists, the next process
that creates a `.git` is killed.
"""

import os
import signal
import sys
import unicodedata

from fusepy import FUSE, Operations, fuse_get_context

backing, mount_point, *rules = sys.argv[1:]


def key(name):
    if "invisible" in rules:
        name = name.replace("\u00ad", "")
    return unicodedata.normalize("NFD", name.casefold() if "case" in rules else name)


def resolve(path):
    real = backing
    for name in filter(None, path.split("/")):
        if "dots" in rules:
            name = name.rstrip(".")
        if "decompose" in rules:
            name = unicodedata.normalize("NFD", name)
        if not os.path.lexists(f"{real}/{name}"):
            name = next((listed for listed in os.listdir(real) if key(listed) == key(name)), name)
        real = f"{real}/{name}"
    return real


def created(path):
    if path.endswith("/.git") and os.path.exists(backing + ".kill"):
        os.unlink(backing + ".kill")
        os.kill(fuse_get_context()[2], signal.SIGKILL)


class Aliasing(Operations):
    chmod = staticmethod(os.chmod)
    rmdir = staticmethod(os.rmdir)
    unlink = staticmethod(os.unlink)
    utimens = staticmethod(os.utime)
    open = staticmethod(os.open)

    def __call__(self, operation, path, *arguments):
        return super().__call__(operation, resolve(path), *arguments)

    def getattr(self, path, handle=None):
        stat = os.lstat(path)
        fields = "mode ino nlink uid gid size atime mtime ctime".split()
        return {f"st_{field}": getattr(stat, f"st_{field}") for field in fields}

    def statfs(self, path):
        stat = os.statvfs(path)
        return {field: getattr(stat, field) for field in dir(stat) if field.startswith("f_")}

    def readdir(self, path, handle):
        with open(backing + ".listings", "a") as log:
            print(path, file=log)
        return [".", "..", *os.listdir(path)]

    def mkdir(self, path, mode):
        os.mkdir(path, mode)
        created(path)

    def create(self, path, mode):
        handle = os.open(path, os.O_RDWR | os.O_CREAT, mode)
        created(path)
        return handle

    def rename(self, path, new):
        os.rename(path, resolve(new))
        created(resolve(new))

    def truncate(self, path, length, handle=None):
        os.truncate(path, length)

    def read(self, path, size, offset, handle):
        return os.pread(handle, size, offset)

    def write(self, path, data, offset, handle):
        return os.pwrite(handle, data, offset)

    def release(self, path, handle):
        os.close(handle)


FUSE(Aliasing(), mount_point, nothreads=True, use_ino=True, entry_timeout=0, attr_timeout=0)
