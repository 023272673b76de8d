# Changes the files in the working directory, and prints what it sees, including errors.
# confinement.rs creates those files, and compares the output in a view with the output on real files.
exec 2>&1
start=$(pwd -P)

# An upload into new directories.
mkdir -p media/2026/01 && echo photo >"${temporary:=$(mktemp)}" && mv "$temporary" media/2026/01/photo
chmod 640 media/2026/01/photo
mv media/2026 media/year
(cd media/year/01 && cat photo ../../../log && env pwd -P | sed "s|$start||")

# A log that is appended to through a link, and then rotated.
echo second >>link
mv log log.1
cat link
echo third >log
ln log.1 hard && echo fourth >>hard
ln -s "$start/tree" media/shortcut && echo changed >media/shortcut/branch/leaf
cat link log.1 tree/branch/leaf
touch -d @86400 media/old && stat -c %Y media/old

# Calls that must fail.
mkdir media log missing/below
rmdir tree media/old
unlink tree
cat log/ log/below
ln -s loop loop && cat loop

# A directory that is moved away, and then created again.
mv tree moved && mkdir tree && ls -a tree

# A listing that takes several calls, while its entries are removed.
(cd media && seq -f %0200g 400 | xargs touch && ls | wc -l && find . -name '0*' -delete)

printf '#!/bin/sh\necho rebuilt\n' >tool && chmod +x tool && ./tool
find . -type f -printf '%p %m %s %n\n' -o -printf '%p %y\n' | sort
