import sqlalchemy as sa
from alembic import op

revision, down_revision = "2", "1"


def upgrade():
    op.alter_column("account", "name", new_column_name="owner", type_=sa.String(100), nullable=False)
    op.create_index("ix_account_owner", "account", ["owner"], unique=True)
    op.add_column(
        "entry",
        sa.Column(
            "created_at", sa.DateTime(timezone=True), nullable=False, server_default=sa.func.now()
        ),
    )


def downgrade():
    op.drop_column("entry", "created_at")
    op.drop_index("ix_account_owner", "account")
    op.alter_column("account", "owner", new_column_name="name", type_=sa.String(50), nullable=False)
