"""An application on SQLAlchemy: tables made, relations, a transaction undone, at each node whose base URL is an argument.

DATABASE names a database.
"""

import os
import sys

from sqlalchemy import ForeignKey, create_engine, inspect, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, selectinload


def application(engine, suffix):
    class Base(DeclarativeBase):
        pass

    class User(Base):
        __tablename__ = f"user_{suffix}"
        id: Mapped[int] = mapped_column(primary_key=True)
        email: Mapped[str] = mapped_column(unique=True)
        posts: Mapped[list["Post"]] = relationship(back_populates="author", order_by="Post.id")

    class Post(Base):
        __tablename__ = f"post_{suffix}"
        id: Mapped[int] = mapped_column(primary_key=True)
        title: Mapped[str]
        author_id: Mapped[int] = mapped_column(ForeignKey(User.id))
        author: Mapped[User] = relationship(back_populates="posts")

    # A second time nothing is made.
    Base.metadata.create_all(engine)
    Base.metadata.create_all(engine)
    assert {User.__tablename__, Post.__tablename__} <= set(inspect(engine).get_table_names())

    with Session(engine) as session:
        session.add(User(email="ada@example.com", posts=[Post(title="first"), Post(title="second")]))
        session.commit()
    with Session(engine) as session:
        session.add(Post(title="never", author_id=1))
        session.flush()
        session.add(User(email="ada@example.com"))
        try:
            session.commit()
        except (IntegrityError, ValueError) as error:
            assert "UNIQUE constraint failed" in str(error), error
            session.rollback()
        else:
            raise AssertionError("there are two of one address")
    with Session(engine) as session:
        ada = session.scalars(select(User).options(selectinload(User.posts))).one()
        assert [post.title for post in ada.posts] == ["first", "second"], ada.posts


for number, node in enumerate(sys.argv[1:]):
    url = f"sqlite+{node.replace('http', 'libsql')}/db/{os.environ['DATABASE']}"
    application(create_engine(url), number)
print("every call was made")
